// The overview and the heat map, with mocked responses.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { check, launch, open, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'
import { mock, overview } from './mock.mjs'

let cluster
let browser
before(async () => {
  cluster = await Cluster.start({ names: ['n1'] })
  browser = await launch()
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

async function visit(t, hash, changed, options) {
  const page = await open(browser, options)
  t.after(() => page.context().close())
  await mock(page, changed)
  await show(page, cluster.url, hash)
  return page
}

const region = (page, name) => page.getByRole('region', { name, exact: true })
const has = async (locator, ...texts) => {
  const all = await locator.textContent()
  for (const text of texts) assert.ok(all.includes(text), `"${text}" is not in "${all}"`)
}

test('identity, tiles, zones, backups and advice', async (t) => {
  const page = await visit(t, 'overview')
  await has(page.locator('.headline'), '2 problems', 'Cluster 112210f47de98115', 'Version 0.4.0', 'Revision 48,112,001')
  const tile = (name) => page.locator('.tile', { has: page.getByText(name, { exact: true }) })
  await has(tile('Live nodes'), '4 of 5', '1 down, 1 slow')
  await has(tile('Ranges'), '1,204', '1 unavailable')
  await has(tile('Disk usage'), '68%', 'n4, 160.0 GiB free', 'fills in 19d')
  await has(tile('Writes'), '8,120/s', 'p99 11ms')
  const zone = (name) => page.locator('.zone', { hasText: `Zone ${name}` })
  await has(zone('a'), '90.0 GiB of data') // the logical size, as in node list
  await has(zone('a'), '1,808 replicas, 602 leaders', 'sequencer', 'Link to n2 broken for 9s, relayed through n4')
  await has(zone('b'), 'Slow: log syncs take 480ms', 'unreachable for 41s')
  const backups = region(page, 'Backups and history')
  await has(backups, 'Last snapshot 3d ago', 'History: unknown')
  await has(backups, 'On schedule', 'every 5m', 'revision 48,000,000, encrypted', 'Failing', 'permission denied')
  assert.equal(await region(page, 'Advice').locator('code').textContent(), 'pontoon balance settings replicas=5')
  await check(page, 'overview')
})

test('charts open with history, and show values by mouse and keyboard', async (t) => {
  const page = await visit(t, 'overview')
  const chart = region(page, 'Throughput')
  await chart.getByText('Reads 31.4k/s').waitFor()
  await chart.locator('.u-over').hover()
  await chart.getByText(/^Writes 1,0[45]\d\/s$/).waitFor()
  const latency = page.getByRole('region', { name: /^Latency/ })
  await latency.getByText('Writes 7ms').waitFor() // the cursors are linked
  await latency.getByText('Reads –').waitFor()
  await page.mouse.move(0, 0)
  await chart.getByText('Writes 8,120/s').waitFor()
  await chart.getByRole('slider').press('Home')
  await chart.getByText('Writes 1,000/s').waitFor()
  await chart.getByRole('slider').press('ArrowRight')
  await chart.getByText('Writes 1,001/s').waitFor()
  assert.match(await chart.getByRole('slider').getAttribute('aria-valuetext'), /Writes 1,001\/s, Reads 2,001\/s/)
  assert.deepEqual(page.faults, [])
})

test('a nearly full disk or a failed poll is not "All is well"', async (t) => {
  let warnings = []
  const page = await visit(t, 'overview', {
    'pontoon/v1/overview': () => ({ leader: '1', verdict: 'All is well.', nodes: [overview.nodes[0]], warnings }),
  })
  await has(page.getByRole('status'), 'All is well.')
  warnings = [{ text: 'disk nearly full: n1 91%', remedy: 'free disk space' }]
  await region(page, 'Warnings').getByText('disk nearly full: n1 91%').waitFor()
  assert.equal(await page.getByText('All is well').count(), 0)
  await check(page, 'warnings')
  warnings = []
  await page.getByText('All is well').waitFor()
  await page.route(/v1\/overview/, (route) => route.abort())
  await page.getByRole('status').getByText('Status unknown').waitFor()
})

test('the heat map has no gaps or zero bytes, and names the busiest prefix', async (t) => {
  const keys = ['/app/jobs/1', '/app/users/a', '/app/users/b']
  const heat = {
    rows: keys.flatMap((k) => [
      { start: b64(k), what: k },
      { start: b64(`${k}\0`), what: `${k}\\x00…` },
    ]),
    columns: [{ from_unix: '60', to_unix: '120' }],
    heat: [10, 0, 20, 0, 10, 0],
    prefixes: [
      { prefix: b64('/app/users/'), per_second: 30, share: 0.75 },
      { prefix: b64('/app/jobs/'), per_second: 10, share: 0.25 },
    ],
  }
  const page = await visit(t, 'heat', { 'pontoon/v1/heat': () => heat })
  await has(page.getByRole('table', { name: 'Busiest prefixes' }).locator('tbody tr').first(), '/app/users/', '30/s', '75%')
  await page.getByRole('application').press('ArrowDown')
  await page.locator('.readout').getByText('20/s').waitFor()
  await show(page, cluster.url, 'heat?as=table')
  await page.getByRole('table', { name: 'Heat' }).waitFor()
  assert.equal(await page.locator('tbody tr').count(), 3)
  assert.doesNotMatch(await page.locator('main').textContent(), /\\x00/)
})

test('progress, zone tolerance, rules and dead replicas', async (t) => {
  const page = await visit(t, 'overview')
  await has(region(page, 'Rebalancing'), '30 of 120 replicas', 'about 9m', 'merge is paused')
  await has(page.locator('.tile', { hasText: 'Tolerates' }), '1 node', 'not zone a', '3 to 5 replicas')
  const byRule = region(page, 'Fault tolerance by rule').locator('tbody tr')
  await has(byRule.nth(0), 'other keys', '2 node failures')
  await has(byRule.nth(1), '/registry/events/', 'not the loss of zone a')
  assert.deepEqual(await page.locator('.zone', { hasText: 'Losing this zone' }).count(), 1)
  await show(page, cluster.url, 'rules')
  assert.deepEqual(await page.locator('.pill.good').allTextContents(), ['met'])
  await page.getByText('no node has region=eu').waitFor()
  await show(page, cluster.url, 'ranges')
  assert.deepEqual(
    [...new Set(await page.locator('.down').allTextContents())].filter((s) => !s.includes('n5')),
    [],
  )
  await page.getByText('n5 (down)').first().waitFor()
})

test('a blocked step names what it affects', async (t) => {
  const refusals = [
    { scheduler: 'replicas', reason: 'a', node: overview.nodes[0].standing.node.id },
    { scheduler: 'replicas', reason: 'b' },
    { scheduler: 'replicas', reason: 'b' },
    { scheduler: 'merge', reason: 'c', range_id: '7' },
  ]
  const page = await visit(t, 'plan', { 'pontoon/v1/plan': () => ({ refusals }) })
  const affected = await page.getByRole('table', { name: 'Blocked' }).locator('td:last-child').allInnerTexts()
  assert.deepEqual(
    affected.map((s) => s.replace(/\s+/g, ' ')),
    ['node n1', 'the whole cluster', 'range 7'],
  )
})
