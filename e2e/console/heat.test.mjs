// The heat map of real writes, and the ranges that it leads to.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, cellsOf, check, launch, open, press, review, settled, show } from './browser.mjs'
import { b64, Cluster, until } from './cluster.mjs'

let cluster
let browser
let page
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--initial-splits', '/orders/,/orders0,di,i,s,y'] })
  browser = await launch()
  page = await open(browser)
  for (let i = 0; i < 200; i++) await Promise.all(keysOfRound(i).map((key) => cluster.put(key, 'v')))
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

/** Half of the keys are in one directory. The others are in many directories, in none, or end in a zero byte. */
function keysOfRound(i) {
  const hot = [0, 1, 2, 3, 4].map((n) => `/orders/hot/${String((5 * i + n) % 100).padStart(4, '0')}`)
  const services = [0, 1, 2].map((n) => `svc${(3 * i + n) % 100}/leader`)
  return [...hot, ...services, `${String.fromCharCode(97 + (i % 3), 97 + (i % 25))}\0`, i % 2 ? `/users/u${i % 10}` : 'zebra']
}

const rangeOf = async (key) => (await cluster.call('pontoon/v1/range/show', { key: b64(key) })).range.range.id

test('the filter of ranges finds the range of any key', async () => {
  await show(page, cluster.url, 'ranges')
  for (const key of ['zebra', 'kiwi', 'apple', 'greeting']) {
    await page.getByLabel('Filter ranges').fill(key)
    await page.keyboard.press('Enter')
    await page.getByText(`matching “${key}”`).waitFor()
    assert.deepEqual(
      (await cellsOf(page, 'Ranges')).map((row) => row[0]),
      [await rangeOf(key)],
    )
  }
})

test('the placement group offers no move', async () => {
  await show(page, cluster.url, 'ranges')
  await press(button(page, '1'))
  assert.deepEqual(await page.locator('.detail .acts button').allTextContents(), ['explain'])
})

test('a range is not split at the key of another', async () => {
  const id = await rangeOf('greeting')
  await show(page, cluster.url, 'ranges')
  await press(button(page, id))
  await press(button(page, 'split'))
  await page.getByLabel('Split key').fill('zebra')
  await page.getByText(`The key is not in range ${id}`).waitFor()
  assert.ok(await button(page, 'Split').isDisabled())
})

test('the busiest prefixes are those of the command', async () => {
  const written = Math.floor(Date.now() / 60_000)
  const recorded = async () => Date.parse((await cluster.pontoon('top', 'prefixes')).to) > written * 60_000
  await until('the nodes to record the last minute', recorded, 130_000)
  await show(page, cluster.url, 'heat')
  const { prefixes } = await cluster.pontoon('top', 'prefixes', '--limit', '5')
  const shown = await cellsOf(page, 'Busiest prefixes')
  const nameOf = (prefix) => prefix.replaceAll('\0', '\\x00') || 'other keys'
  assert.deepEqual(
    shown.map(([name, , share]) => [name.replace(' (other keys)', ''), share]),
    prefixes.map((p) => [nameOf(p.prefix), `${Math.round(100 * p.share)}%`]),
  )
  assert.equal(prefixes[0].prefix, '/orders/hot/')
  assert.ok(Math.abs(prefixes[0].share - 0.5) < 0.06, `${prefixes[0].share}`)
  page.faults.length = 0 // a range without requests has no key to suggest
  await check(page, 'heat')
})

test('the top row leads to the range that has its load', async () => {
  await page.locator('.heatmap canvas').click({ position: { x: 1200, y: 1 } })
  const readout = page.locator('.readout')
  await readout.getByRole('link', { name: `range ${await rangeOf('/orders/hot/')}`, exact: true }).waitFor()
  await readout.getByText('split here').waitFor()
  await press(button(page, 'clear selection'))
})

test('a selection stays while the pointer moves and the rows change, and leads to a split at its key', async () => {
  const readout = page.locator('.readout')
  const map = await page.locator('.heatmap canvas').boundingBox()
  const x = map.x + map.width - 40
  await review(page, 'heat')
  let y = map.y
  await until('a hot row under the pointer', async () => {
    y += 2
    await page.mouse.move(x, y, { steps: 2 })
    const [start, end] = await readout.locator('.key').allTextContents() // the first row has only an end
    return end && start.startsWith('/orders/hot/')
  })
  await page.mouse.down()
  await page.mouse.up()
  await readout.getByText('split here').waitFor()
  const selected = await readout.textContent()
  await review(page, 'heat-selected')

  await page.setViewportSize({ width: 680, height: 800 }) // the next update has half as many rows
  const updated = page.waitForResponse((r) => r.request().postData()?.includes('prefixes'))
  await page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')))
  await updated
  await page.setViewportSize({ width: 1280, height: 800 })
  await page.mouse.move(x, map.y + map.height - 30, { steps: 20 })
  assert.equal(await readout.textContent(), selected)

  await press(readout.getByText('split here'))
  await page.getByText(`Split range ${await rangeOf('/orders/hot/')}`).waitFor()
  const key = await page.getByLabel('Split key').inputValue()
  assert.ok(key.startsWith('/orders/hot/') && selected.includes(key.replace('\\x00', '')), `${key} is not in ${selected}`)

  await page.getByLabel('Filter ranges').fill('')
  await page.getByLabel('Filter ranges').press('Enter')
  await settled(page)
  await press(button(page, await rangeOf('zebra')))
  await press(button(page, 'split'))
  assert.equal(await page.getByLabel('Split key').inputValue(), '')
})
