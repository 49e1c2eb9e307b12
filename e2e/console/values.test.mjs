// Keys and values are shown as they are stored.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, cellsOf, check, launch, open, press, review, settled, show } from './browser.mjs'
import { b64, Cluster, until } from './cluster.mjs'

let cluster
let browser
let page
let panel
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--audit', 'writes'] })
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
  const want = ['9007199254740993', '7587869753155676935', '1.10', '1e400', '"cat"']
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
  await panel.getByText('The key does not exist.').waitFor()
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
  assert.deepEqual(await changes('both', '{"a":1,\n"b":2}', '{"a":3,\n"b": 2}'), [
    '- {"a":1,',
    '+ {"a":3,',
    '- "b":2}',
    '+ "b": 2}',
  ])
  const words = 'word '.repeat(400)
  await changes('word', `${words}old ${words}`, `${words}new ${words}`)
  assert.deepEqual(await panel.locator('mark').allTextContents(), ['old', 'new'])
  const endings = await changes('endings', `${lines}\n`, `${lines}\n`.replaceAll('\n', '\r\n'))
  assert.deepEqual(endings.slice(0, 2), ['- 0', '+ 0\\r'])
  await press(panel.getByText('Show more'))
  await panel.locator('.plus', { hasText: '1997\\r' }).waitFor()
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
  assert.equal(await panel.locator('h2 .spaces').count(), 1)
  assert.equal(await panel.locator('dt').textContent(), '"a b "')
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
  await cluster.call('v3/kv/compaction', { revision: (await cluster.put('/other', 'v')).header.revision })
  await press(panel.getByRole('link', { name: 'text' }))
  await press(panel.locator('.history a'))
  await settled(page)
  assert.equal(await panel.locator('pre').textContent(), 'two') // its revision is older than the compaction
})

const revisionLink = (revision) => panel.locator('.history').getByRole('link', { name: revision, exact: true })

test('a revision has its own value after a newer put, and can be compared with any other', async () => {
  const first = (await cluster.put('/revisions/key', 'one')).header.revision
  await cluster.put('/revisions/key', 'two')
  const third = (await cluster.put('/revisions/key', '{"port":8080, "name":"three"}')).header.revision
  await show(page, cluster.url, 'keys?prefix=/revisions/&key=/revisions/key&as=text')
  await revisionLink(first).waitFor()
  await cluster.put('/revisions/key', 'four')
  await press(revisionLink(first))
  await panel.locator('pre').getByText('one').waitFor()
  await press(revisionLink(third))
  await panel.getByText('version 3 ·').waitFor()
  assert.match(await panel.locator('pre').textContent(), /three/)
  await press(panel.getByRole('link', { name: `Compare with revision ${first}` }))
  await panel.locator('.minus', { hasText: 'one' }).waitFor()
  await review(page, 'compare')
  page.faults.length = 0 // reads of compacted revisions
  await check(page, 'a comparison')
})

test('JSON says that it is decoded, and the stored text is one click away', async () => {
  await openAfter('json', '{\t"a":8080,"b":"8080"}  \n')
  assert.deepEqual(await panel.locator('dd').allTextContents(), ['8080', '"8080"'])
  await panel.getByText('This view is decoded').waitFor()
  await press(panel.getByRole('link', { name: 'text' }))
  assert.equal(await panel.locator('pre').textContent(), '{\\t"a":8080,"b":"8080"}  \\n')
})

test('different bytes have different pixels, as keys and as values', async (t) => {
  let state = (Number(process.env.TEST_FIRST_SEED ?? 0) % 0x7ffffffe) + 1
  t.diagnostic(`seed ${state - 1}`)
  const pick = (from) => {
    state = (state * 48271) % 0x7fffffff
    return from[state % from.length]
  }
  // Each text differs from another one only in pieces that are easily confused.
  const alike = [
    ['', ' ', '  ', '\t', '\n', '\u00a0', '\u200b', '\u3164', '\ufe0f'],
    ['\r', '\\r', '\\\\r'],
    ['é', 'e\u0301'],
    ['ba', 'b\u0430'],
    ['א 1', '1 א'],
  ]
  const texts = new Set(['abc', 'abc  \n', 'abc\n', 'abc ', ...alike.slice(1).flat()])
  while (texts.size < 30) {
    const [family, rest] = [pick(alike), pick(pick(alike))]
    for (let i = 0; i < 2; i++) texts.add(`x${pick(family)}${rest}`)
  }
  const seen = new Map()
  for (const text of texts) {
    await cluster.put(`/pixels/${text}`, text)
    const key = [...Buffer.from(`/pixels/${text}`)].map((byte) => `\\x${byte.toString(16).padStart(2, '0')}`).join('')
    await show(page, cluster.url, `keys?prefix=/none/&key=${key}`)
    for (const part of ['h2', 'pre']) {
      const pixels = (await panel.locator(part).screenshot()).toString('base64')
      assert.equal(JSON.stringify(seen.get(pixels)), undefined, `${part} is the same for ${JSON.stringify(text)}`)
      seen.set(pixels, text)
    }
  }
})

test('a preview has the exact key', async () => {
  const key = '/a `b`  `pontoon c` '
  const { id } = (await cluster.call('pontoon/v1/range/show', { key: b64(key) })).range.range
  await show(page, cluster.url, `ranges?range=${id}&do=split`)
  await page.getByLabel('Split key').fill(key)
  const sentence = page.locator('.change [aria-live] p', { hasText: 'will be split' })
  assert.ok((await sentence.innerText()).endsWith(`at "${key}".`), await sentence.innerText())
})

test('a key leads to its lease, and that to all of its keys', async () => {
  await cluster.call('v3/lease/grant', { ID: 255, TTL: 3600 })
  const keys = Array.from({ length: 8 }, (_, i) => `/leased/${i}`)
  for (const key of keys) await cluster.call('v3/kv/put', { key: b64(key), lease: 255 })
  await show(page, cluster.url, 'keys?prefix=/leased/&key=/leased/3')
  await press(panel.getByRole('link', { name: '00000000000000ff' }))
  await press(button(page, '5 more'))
  await button(page, '5 more').waitFor({ state: 'detached' })
  assert.deepEqual((await page.locator('[data-head="Keys"]').innerText()).split('\n').sort(), keys)
})

test('the audit log has exact keys, what a delete has deleted, and the lease of a put', async () => {
  const key = '/app/"sp\\ '
  await cluster.call('v3/kv/put', { key: b64(key), lease: 255 })
  for (let i = 0; i < 2; i++) await cluster.call('v3/kv/deleterange', { key: b64(key) })
  await show(page, cluster.url, 'activity?view=changes&prefix=/app/&method=delete')
  assert.equal(await page.locator('.error').count(), 0)
  assert.deepEqual(await page.locator('td .key').allTextContents(), Array(3).fill('/app/"sp\\\\ '))
  assert.equal(await page.locator('td .key .spaces').count(), 3)
  await review(page, 'audit')
  page.faults.length = 0 // the range had no key to suggest
  await check(page, 'audit')
  await page.getByLabel('Operation').selectOption('delete')
  await press(button(page, 'Filter'))
  await page.getByText('2 records').waitFor()
  assert.deepEqual(
    (await cellsOf(page, 'Audit log')).map((row) => /\d deleted/.exec(row[3])[0]),
    ['0 deleted', '1 deleted'],
  )
  await page.goBack()
  await press(page.getByRole('link', { name: 'lease 00000000000000ff' }))
  await page.getByRole('cell', { name: 'Lease/LeaseGrant' }).waitFor()
})

test('a whole key as the prefix shows its value, and a missing key does not exist', async () => {
  await show(page, cluster.url, 'keys?prefix=/list/105')
  await panel.getByText('value 5').waitFor()
  await show(page, cluster.url, 'keys?key=/never')
  await panel.getByText('The key does not exist.').waitFor()
})

test('pages lead back', async () => {
  await Promise.all(Array.from({ length: 110 }, (_, i) => cluster.put(`/list/${200 + i}`, 'v')))
  await show(page, cluster.url, 'keys?prefix=/list/')
  for (const [link, first] of [
    ['next page', '200'],
    ['next page', '300'],
    ['previous page', '200'],
    ['previous page', '100'],
  ]) {
    await press(page.getByRole('link', { name: link }))
    await page.locator('.tree li:first-child .key', { hasText: first }).waitFor()
  }
})

test('the link of a merged range leads to the range that has absorbed it', async () => {
  const split = async (key) => (await cluster.call('pontoon/v1/range/split', { key: b64(key) })).after.map((d) => d.id)
  const [left, middle] = await split('m')
  const [, right] = await split('t')
  const recorded = (kind, id) =>
    until(`the history to have the ${kind} of range ${id}`, async () => {
      const { history } = await cluster.call('pontoon/v1/plan', { history: true })
      return history.changes?.some((c) => c.kind === kind && c.others.includes(id))
    })
  await recorded('split', right)
  for (const [id, absorbed] of [
    [middle, right],
    [left, middle],
  ]) {
    await show(page, cluster.url, `ranges?range=${id}&do=merge`)
    await press(button(page, 'Merge'))
    await page.getByText(`Range ${id} has absorbed range ${absorbed}.`).waitFor()
    await recorded('merge', absorbed)
  }
  await show(page, cluster.url, `ranges?search=${right}&range=${right}`)
  await page.getByText(`Range ${right} was merged into range ${left}.`).waitFor()
  assert.deepEqual(
    (await cellsOf(page, 'Ranges')).map((row) => row[0]),
    [left],
  )
})
