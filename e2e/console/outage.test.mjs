// The ranges of five nodes, of which two are down.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { check, launch, open, review, show } from './browser.mjs'
import { Cluster, until } from './cluster.mjs'

let cluster
let browser
before(async () => {
  const flags = ['--initial-splits', '/blue/,/blue0,/green/,/green0,/red/,/red0', '--warning-unary-request-duration', '1ns']
  cluster = await Cluster.start({ names: ['n1', 'n2', 'n3', 'n4', 'n5'], flags: [...flags, '--replicas', '3'] })
  browser = await launch()
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

test('browsing keys leaves no error among the slow requests', async () => {
  await cluster.put('/blue/a', '1')
  await cluster.call('pontoon/v1/keys')
  const { requests } = await cluster.call('pontoon/v1/slow')
  assert.deepEqual(
    requests.filter((r) => r.what === 'all keys').map((r) => r.error),
    [undefined],
  )
})

/** Returns a range, and the names of two nodes without which it has no quorum, but the placement group has one. */
async function findVictims() {
  const { ranges } = await cluster.call('pontoon/v1/ranges')
  const { nodes } = await cluster.call('pontoon/v1/overview')
  const hosts = (r) => r.range.replicas.map(({ node }) => nodes.find((n) => n.standing.node.id === node).standing.node.name)
  const placement = hosts(ranges.find((r) => !r.range.start))
  return ranges
    .filter((r) => hosts(r).length === 3 && !r.doing)
    .flatMap((r) => hosts(r).map((spared) => ({ id: r.range.id, names: hosts(r).filter((n) => n !== spared) })))
    .find(({ names }) => 2 * placement.filter((n) => names.includes(n)).length < placement.length)
}

test('a range without quorum has no load, and another color than one that serves', async () => {
  const { id, names } = await until('ranges to spread', findVictims)
  await Promise.all(cluster.nodes.filter((n) => names.includes(n.name)).map((n) => cluster.kill(n)))
  const { url } = cluster.nodes.find((n) => !names.includes(n.name))
  const page = await open(browser)
  await show(page, url, 'ranges')
  const lost = page.locator('tr.bad', { has: page.getByRole('button', { name: id, exact: true }), hasText: 'lost quorum' })
  assert.equal(await lost.locator('[data-head="Writes/s"]').textContent(), '–')
  await page.locator('tr.warn [data-head="Writes/s"]', { hasText: /\d/ }).first().waitFor()
  await page.getByText('"/green0" to "/red/"').waitFor()
  await review(page, 'ranges-outage')
  page.faults.length = 0 // requests during the election
  await check(page, 'ranges')
  await show(page, url, 'nodes')
  assert.deepEqual(await page.locator('tr.bad [data-head="Writes/s"]').allTextContents(), ['–', '–'])
})
