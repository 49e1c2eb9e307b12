// Changes in a cluster of three nodes, of which one stops. The tests build on each other.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, cellsOf, check, launch, open, press, review, show } from './browser.mjs'
import { b64, Cluster, until } from './cluster.mjs'

let cluster
let browser
let page
let dialog
before(async () => {
  cluster = await Cluster.start({ flags: ['--replicas', '3', '--initial-splits', 'f,m', '--leader-policy', 'gathered'] })
  browser = await launch()
  page = await open(browser)
  dialog = page.locator('.change')
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

async function openDialog(node, act) {
  await show(page, cluster.url, 'nodes')
  await press(button(page.locator('tr', { has: page.getByRole('link', { name: node }) }), act))
}

/** The dialog refuses what a command does, in the same words. */
async function refusesLike(...command) {
  const said = await cluster.refusal(...command, '--yes')
  await dialog.locator('.error', { hasText: said }).waitFor()
  assert.ok(await dialog.locator('button.main').isDisabled())
  return said
}

const rangeOfKey = async () => (await cluster.call('pontoon/v1/range/show', { key: b64('k') })).range
const nodeNames = async () => {
  const { members } = await cluster.call('v3/cluster/member/list')
  return Object.fromEntries(members.map((m) => [m.ID, m.name]))
}
const atRest = async () => (await cluster.call('pontoon/v1/plan', { history: true })).history.state === 'at-rest'

test('a decommission that would drop replicas is refused', async () => {
  await openDialog('n3', 'decommission')
  assert.match(await refusesLike('node', 'decommission', 'n3'), /asks for 3 replicas.*--force/)
  await dialog.getByText('none will move to other nodes').waitFor()
  await review(page, 'decommission-refused')
  await check(page, 'a refusal')
})

test('writes count for the node that leads their range, and for no other', async () => {
  await until('leaders to gather', atRest)
  const leader = (await nodeNames())[(await rangeOfKey()).leader]
  const entry = cluster.nodes.find((n) => n.name !== leader)
  await show(page, cluster.url, 'nodes')
  const writes = await until('writes to be counted', async () => {
    for (let i = 0; i < 8; i++) await cluster.call('v3/kv/put', { key: b64('k') }, entry.url)
    const rates = Object.fromEntries((await cellsOf(page, 'Nodes')).map((row) => [row[0], Number(row[6])]))
    return rates[leader] > 5 && rates
  })
  assert.equal(writes[entry.name], 0)
})

test('a pinned leader leaves the plan at rest, and canceling its pin is confirmed', async () => {
  const { range, leader } = await rangeOfKey()
  const to = range.replicas.find((r) => r.node !== leader).node
  await show(page, cluster.url, `ranges?range=${range.id}`)
  await press(button(page, 'transfer leader'))
  await page.getByLabel('New leader').selectOption(to)
  await press(button(page, 'Transfer'))
  await dialog.getByText(/^The leadership of range \d+ was transferred to n\d\. It is pinned/).waitFor()
  await page.waitForTimeout(15_000) // the planner leaves any new leader alone for 10 s
  await show(page, cluster.url, 'plan')
  await page.getByText('At rest since').waitFor()
  await page.getByText('No steps are pending.').waitFor()
  await page.getByRole('row', { name: /transferred leadership.* operator/ }).waitFor()

  await press(button(page, 'cancel'))
  await press(button(page, 'Cancel job'))
  await page.getByRole('table', { name: 'Jobs' }).waitFor({ state: 'detached' })
  await page
    .getByRole('status')
    .getByText(/^Job \d+ was canceled/)
    .waitFor()
  await review(page, 'job-canceled')
  await check(page, 'a notice')
  await press(button(page, 'dismiss'))
})

test('a drained node is called safe to stop, and stopping it does not return it to service', async () => {
  const events = async () => (await cluster.call('pontoon/v1/overview')).events.map((e) => e.text).join('\n')
  await openDialog('n3', 'drain')
  await press(button(page, 'Drain'))
  await dialog.locator('.good', { hasText: 'n3 is drained and safe to stop' }).waitFor()
  await review(page, 'drained')
  await until('the event of the drain', async () => (await events()).includes('the drain of n3 has begun'))
  await cluster.kill(cluster.node('n3'))
  await until('the event of the stop', async () => (await events()).includes('n3 is unreachable'))
  await show(page, cluster.url, 'overview')
  await page.getByText('the drain of n3 has begun').first().waitFor()
  assert.doesNotMatch(await page.locator('main').textContent(), /back in service/)
})

test('a drain is refused while another node is down', async () => {
  await openDialog('n2', 'drain')
  assert.match(await refusesLike('node', 'drain', 'n2'), /^cannot stop n2 safely/)
  assert.doesNotMatch(await dialog.textContent(), /can stop|safe to stop/)
  await review(page, 'drain-refused')
})

test('an undrained node that is down is not back in service', async () => {
  await openDialog('n3', 'undrain')
  await press(button(page, 'Undrain'))
  await dialog.getByText('n3 is no longer drained, but it is still unreachable').waitFor()
})

test('a removal promises no replica that cannot be rebuilt, and its result stays', async () => {
  await openDialog('n3', 'remove')
  await dialog.getByText(/Of its \d+ replicas, none will be rebuilt/).waitFor()
  await page.getByLabel('Type n3 to confirm').fill('n3')
  await press(button(page, 'Remove'))
  await page.locator('[data-head="State"]', { hasText: 'removed' }).waitFor()
  await dialog.getByText('n3 was removed from the cluster').waitFor()
  await review(page, 'removed')
  await press(button(page, 'Close'))
  await page.getByRole('link', { name: 'n3' }).waitFor({ state: 'detached' })
  await show(page, cluster.url, 'heat')
  assert.deepEqual(await page.getByLabel('Node', { exact: true }).locator('option').allTextContents(), ['all nodes', 'n1', 'n2'])
})
