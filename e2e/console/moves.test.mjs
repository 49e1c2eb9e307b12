// Changes in a cluster of five nodes with three replicas, whose copies are slow. The tests build on each other.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { after, before, test } from 'node:test'
import { button, cellsOf, holdBack, launch, open, press, review, show } from './browser.mjs'
import { b64, Cluster, until } from './cluster.mjs'

let cluster
let browser
let page
let dialog
before(async () => {
  const flags = ['--replicas', '3', '--initial-splits', 'c,f,i,m,p,t,w', '--snapshot-rate', '1MiB']
  cluster = await Cluster.start({ names: ['n1', 'n2', 'n3', 'n4', 'n5'], flags })
  browser = await launch()
  page = await open(browser)
  dialog = page.locator('.change')
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

const members = async () => (await cluster.call('v3/cluster/member/list')).members
const atRest = async () => (await cluster.call('pontoon/v1/plan', { history: true })).history.state === 'at-rest'

test('the fields of a move are locked until its result is there, and Plan shows its copy advance', async () => {
  await until('ranges to spread', atRest)
  await cluster.run('balance', 'pause', 'replicas', 'split', 'merge', '--yes')
  for (let i = 0; i < 20; i++) await cluster.put(`k${i}`, randomBytes(1 << 20))
  const { range } = (await cluster.call('pontoon/v1/range/show', { key: b64('k') })).range
  const target = (await members()).find((m) => !range.replicas.some((r) => r.node === m.ID))
  await show(page, cluster.url, `ranges?range=${range.id}`)
  await press(button(page, 'move'))
  const [from, to] = [dialog.locator('select').first(), dialog.locator('select').last()]
  await from.selectOption(range.replicas[0].node)
  await to.selectOption(target.ID)
  await dialog.getByText(`will move to ${target.name}`).waitFor()
  const release = await holdBack(page, 'range/move')
  await press(button(page, 'Move'))
  await button(page, 'Working…').waitFor()
  for (const control of [from, to, button(page, 'Cancel')]) assert.ok(await control.isDisabled())
  release()
  await dialog.getByText('The move is in progress').waitFor()

  const plan = await open(browser)
  await show(plan, cluster.url, 'plan')
  const progress = plan.getByRole('table', { name: 'In progress' }).getByText(/^\d+% of [\d.]+ MiB$/)
  const percent = async () => Number.parseInt(await progress.textContent(), 10)
  const first = await percent()
  await until('the copy to advance', async () => (await percent()) > first)
  await review(plan, 'plan-progress')
  await plan.getByText('No steps are in progress.').waitFor({ timeout: 90_000 })
  await until('the move to end', async () => (await cellsOf(plan, 'Jobs')).every((row) => !row[1].startsWith('move')))
  await plan.context().close()
  await dialog.locator('.good', { hasText: new RegExp(`has moved from n\\d to ${target.name}`) }).waitFor()
})

/** Two nodes other than n1 that share some ranges but not all, and without which the placement group has a quorum. */
async function findPair() {
  const { ranges } = await cluster.call('pontoon/v1/ranges')
  const has = (r, member) => r.range.replicas.some(({ node }) => node === member.ID)
  const others = (await members()).filter((m) => m.name !== 'n1')
  const placement = ranges.find((r) => !r.range.start)
  for (const [a, b] of others.flatMap((a) => others.filter((b) => b !== a).map((b) => [a, b]))) {
    const survives = 2 * (has(placement, a) + has(placement, b)) < placement.range.replicas.length
    const own = ranges.filter((r) => r !== placement && has(r, a))
    const alone = own.filter((r) => !has(r, b)).length
    if (survives && alone > 0 && alone < own.length) return { first: a, second: b, alone }
  }
  assert.fail('no two nodes share only some of their ranges')
}

let pair

test('a drain is checked again on confirmation, and its preview follows the cluster', async () => {
  pair = await findPair()
  const { first, second } = pair
  await show(page, cluster.url, `nodes?node=${first.ID}&do=drain`)
  await dialog.locator('button.main:enabled').waitFor()
  const release = await holdBack(page, 'plan') // the preview stays as it was
  await cluster.kill(cluster.node(second.name))
  await until('the stop to be noticed', async () => {
    const { leader, nodes } = await cluster.call('pontoon/v1/overview')
    return leader && nodes.some((n) => !n.standing.live)
  })
  await press(button(page, 'Drain'))
  await dialog.locator('.error', { hasText: `Cannot stop ${first.name} safely` }).waitFor()
  const { nodes } = await cluster.pontoon('node', 'list')
  assert.equal(nodes.find((n) => n.name === first.name).state, 'up')
  release()
  await dialog.getByText(`0 now, 0 while ${first.name} is stopped`).waitFor()
  assert.ok(await button(page, 'Drain').isDisabled())
})

test('the preview of a removal counts what can be rebuilt, and has its refusal', async () => {
  const { first, alone } = pair
  await cluster.kill(cluster.node(first.name))
  await show(page, cluster.url, 'nodes')
  await press(button(page.locator('tr', { has: page.getByRole('link', { name: first.name }) }), 'remove'))
  await dialog.locator('.error', { hasText: 'would make the outage permanent' }).waitFor()
  const said = await cluster.refusal('node', 'decommission', first.name, '--lost', '--yes')
  await dialog.locator('.error', { hasText: said }).waitFor()
  const [, all, rebuilt] = /Of its (\d+) replicas, (\d+) will be rebuilt/.exec(await dialog.textContent())
  assert.ok(Number(rebuilt) >= alone && Number(rebuilt) <= alone + 1 && Number(rebuilt) < Number(all), `${rebuilt} of ${all}`)
  assert.ok(await button(page, 'Remove').isDisabled())
  await review(page, 'removal-refused')
})
