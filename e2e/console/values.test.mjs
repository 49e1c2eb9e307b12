// Keys and values are shown as they are stored.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, check, launch, open, press, review, settled, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'

let cluster
let browser
let page
let panel
before(async () => {
  cluster = await Cluster.start({ names: ['n1'] })
  browser = await launch()
  page = await open(browser)
  panel = page.locator('.value')
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

/** Puts the values in turn, and opens their key. It returns the last revision. */
async function openAfter(name, ...values) {
  let revision
  for (const value of values) revision = (await cluster.put(`/${name}/key`, value)).header.revision
  await show(page, cluster.url, `keys?prefix=/${name}/`)
  await press(page.locator('.tree a'))
  await panel.getByText(`version ${values.length} ·`).waitFor()
  return revision
}

/** The changed lines in the diff of two values. */
async function changes(name, before, after) {
  await openAfter(name, before, after)
  await press(panel.getByRole('link', { name: 'diff' }))
  await panel.locator('.diff').waitFor()
  return (await panel.locator('.plus, .minus').allTextContents()).map((line) => line.slice(0, -1))
}

test('numbers keep their digits', async () => {
  await openAfter('digits', '{"id":9007199254740993,"lease":7587869753155676935,"price":1.10,"huge":1e400,"kind":"cat"}')
  const want = ['9007199254740993', '7587869753155676935', '1.10', '1e400', 'cat']
  assert.deepEqual(await panel.locator('dd').allTextContents(), want)
  assert.match(await panel.locator('.bar b').textContent(), /^JSON ·/)
})

test('Refresh reads the value and its revisions again', async () => {
  await openAfter('fresh', 'one')
  const { header } = await cluster.put('/fresh/key', 'two')
  await press(button(page, 'Refresh'))
  await panel.locator('pre').getByText('two').waitFor()
  await panel.locator('.history').getByRole('link', { name: header.revision, exact: true }).waitFor()
  await cluster.call('v3/kv/deleterange', { key: b64('/fresh/key') })
  await press(button(page, 'Refresh'))
  await panel.getByText('The key no longer exists.').waitFor()
})

/** A Kubernetes object with one binary field. */
function kubernetesObject(lastByte) {
  const field = (n, bytes) => Buffer.concat([Buffer.of((n << 3) | 2, bytes.length), Buffer.from(bytes)])
  const data = Buffer.concat([Buffer.alloc(40, 0xff), Buffer.of(lastByte)])
  return Buffer.concat([
    Buffer.from('k8s\0'),
    field(1, Buffer.concat([field(1, 'v1'), field(2, 'Blob')])),
    field(2, field(2, data)),
  ])
}

test('a diff shows every change of the bytes', async () => {
  assert.deepEqual(await changes('format', '{"a":1}', '{\n "a": 1 }'), ['- {"a":1}', '+ {', '+  "a": 1 }'])
  const binary = await changes('binary', kubernetesObject(0xfd), kubernetesObject(0xfe))
  assert.deepEqual(
    binary.map((line) => line.slice(-2)),
    ['fd', 'fe'],
  )
  assert.deepEqual(await changes('escape', '\\r', '\r'), ['- \\\\r', '+ \\r'])
  assert.deepEqual(await changes('space', 'a\nb', 'a \nb'), ['- a', '+ a '])
  assert.equal(await panel.locator('.plus .spaces').count(), 1)
  await review(page, 'diff-space')
  const lines = Array.from({ length: 1998 }, (_, i) => i).join('\n')
  assert.deepEqual(await changes('long', `a\n${lines}\nb`, `A\n${lines}\nB`), ['- a', '+ A', '- b', '+ B'])
  await openAfter('same', 'v', 'v')
  await press(panel.getByRole('link', { name: 'diff' }))
  await panel.getByText('The value is unchanged.').waitFor()
})

test('Show all shows all fields, or says that it does not', async () => {
  const numbers = (n) => JSON.stringify(Array.from({ length: n }, (_, i) => i))
  await openAfter('many', numbers(6000))
  await press(panel.getByText('Show all'))
  await panel.locator('.fields > :last-child', { hasText: '[5999]' }).waitFor()
  await openAfter('more', numbers(20_001))
  await press(panel.getByText('Show all'))
  await panel.getByText('Only the first 20,000 fields are listed').waitFor()
})

test('every space in a key can be seen, and searched for', async () => {
  for (const key of ['a b', 'a   b', 'a b ']) await cluster.put(`/t/${key}`, JSON.stringify({ [key]: key.length }))
  await show(page, cluster.url, 'keys?prefix=/t/')
  const widths = await page.locator('.tree .key').evaluateAll((all) => all.map((e) => e.getBoundingClientRect().width))
  assert.equal(new Set(widths).size, 3)
  await press(page.getByRole('combobox'))
  await page.keyboard.type('/t/a b ')
  await press(page.getByRole('option').nth(1))
  await panel.locator('dd', { hasText: '4' }).waitFor()
  assert.equal(await panel.locator('h2 .spaces, dt .spaces').count(), 2)
  await press(page.locator('.tree a').first())
  await panel.locator('dd', { hasText: '5' }).waitFor()
  for (const part of ['h2', 'dt', '.command code']) assert.match(await panel.locator(part).innerText(), /a {3}b/, part)
  await review(page, 'spaces')
  await check(page, 'spaces')
})

test('the value of a key far down the list is in view', async () => {
  await Promise.all(Array.from({ length: 100 }, (_, i) => cluster.put(`/list/${100 + i}`, `value ${i}`)))
  for (const width of [1280, 400]) {
    await page.setViewportSize({ width, height: 800 })
    await show(page, cluster.url, 'keys?prefix=/list/')
    await press(page.locator('.tree a').nth(90))
    await panel.getByText('value 90').waitFor()
    await settled(page)
    const { y, height } = await panel.locator('pre').boundingBox()
    assert.ok(y >= 0 && y + height <= 800, `at ${width} px, the value is at ${y}`)
    await review(page, `far-down-${width}`)
  }
  await page.setViewportSize({ width: 1280, height: 800 })
})

test('a compaction is no error', async () => {
  await cluster.call('v3/kv/compaction', { revision: await openAfter('compacted', 'one', 'two') })
  await press(panel.getByRole('link', { name: 'diff' }))
  await panel.getByText('The previous revision has been compacted').waitFor()
  await press(button(page, 'Refresh'))
  await panel.getByText('Older revisions have been compacted.').waitFor()
  assert.equal(await panel.locator('.error').count(), 0)
})
