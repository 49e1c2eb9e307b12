// The console against a real cluster.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { cellsOf, check, launch, open, settled, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'

const evil = '<img src=x onerror=alert(1)>'
const hostile = [
  `/app/${evil}/x`,
  '/app/\u202etxt.exe',
  '/app/new\nline',
  '/app/\u200bzero',
  '/app/back\\x41slash',
  '/app/emoji😀',
  '/app/שלום',
]

let cluster
let browser
let page
before(async () => {
  cluster = await Cluster.start({ flags: ['--initial-splits', '/b,/m'] })
  browser = await launch()
  page = await open(browser)
  for (const key of hostile) await cluster.put(key, `value of ${key}`)
  await cluster.call('v3/kv/put', {
    key: Buffer.from([47, 97, 112, 112, 47, 0, 255, 254]).toString('base64'),
    value: b64('\0\x01'),
  })
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

const cells = (name) => cellsOf(page, name)

test('the pages have the headers', async () => {
  for (const path of ['', 'console.js', 'session.json', 'nothing']) {
    const r = await fetch(`${cluster.url}/console/${path}`)
    assert.equal(r.status, path === 'nothing' ? 404 : 200)
    assert.match(
      r.headers.get('content-security-policy'),
      /^default-src 'none'; script-src 'self';.*require-trusted-types-for 'script'$/,
    )
    assert.equal(r.headers.get('x-content-type-options'), 'nosniff')
    assert.equal(r.headers.get('referrer-policy'), 'no-referrer')
    await r.text()
  }
})

test('ranges are those of the command', async () => {
  const said = await cluster.pontoon('range', 'list')
  await show(page, cluster.url, 'ranges')
  const shown = await cells('Ranges')
  const users = said.ranges.filter((r) => r.from.startsWith('"'))
  for (const r of users) {
    const row = shown.find((s) => s[0] === String(r.id))
    assert.ok(row, `range ${r.id} is not shown`)
    assert.equal(row[2], r.from)
    assert.equal(row[7], r.leader)
    assert.deepEqual(row[8].split(' ').sort(), r.replicas.map((p) => p.node).sort())
  }
  await check(page, 'ranges')
})

test('nodes are those of the command', async () => {
  const said = await cluster.pontoon('node', 'list')
  await show(page, cluster.url, 'nodes')
  const shown = await cells('Nodes')
  assert.deepEqual(
    shown.map((r) => [r[0], r[1], r[3], r[4]]),
    said.nodes.map((n) => [n.name, n.state, String(n.leaders), String(n.replicas)]),
  )
  await check(page, 'nodes')
})

test('a node has a page of its own', async () => {
  await show(page, cluster.url, 'nodes')
  await page.getByRole('link', { name: 'n2' }).click()
  await page.getByText(cluster.nodes[1].url).waitFor()
  for (const [name, value] of Object.entries({ CPU: /^\d+%$/, Memory: /^[\d.]+ MiB$/, Uptime: /^\d+m?s$/ }))
    await page.locator('.tile', { hasText: name }).getByText(value).waitFor()
  const { nodes } = await cluster.pontoon('node', 'list')
  assert.equal((await cells('Ranges of n2')).length, nodes[1].replicas)
  await check(page, 'node')
})

test('the overview is that of the command', async () => {
  await show(page, cluster.url, 'overview')
  const said = await cluster.pontoon('cluster', 'status')
  const healthy = said.warnings ? '1 warning' : 'All is well' // the disk is that of the test machine
  await page
    .getByText(said.problems.length ? `${said.problems.length} problem` : healthy)
    .first()
    .waitFor()
  await page.locator('.tile', { hasText: 'Tolerates' }).getByText('1 node').waitFor()
  await page.getByText('replication factor 3').waitFor()
  await page.getByText('No backups are scheduled').waitFor()
  await page.getByText('History: retention off').waitFor()
  const { header } = await cluster.call('v3/maintenance/status')
  await page.getByText(`Cluster ${BigInt(header.cluster_id).toString(16)}`).waitFor()
  assert.equal(said.tolerance, 1)
  await check(page, 'overview')
})

test('keys of any bytes are there, and open', async () => {
  await show(page, cluster.url, 'keys?prefix=/app/')
  const names = await page.locator('.tree a').evaluateAll((all) => all.map((a) => a.querySelector('.key').textContent))
  const want = [
    '<img src=x onerror=alert(1)>/',
    '\\u202etxt.exe',
    'new\\nline',
    '\\u200bzero',
    'back\\\\x41slash',
    'emoji😀',
    'שלום',
    '\\x00\\xff\\xfe',
  ]
  assert.deepEqual(names.sort(), want.sort())
  for (const name of want.slice(1)) {
    await page.locator('.tree a', { has: page.getByText(name, { exact: true }) }).click()
    await settled(page)
    await page
      .locator('.value')
      .getByText(name === '\\x00\\xff\\xfe' ? 'binary' : 'text ·')
      .waitFor()
  }
  await check(page, 'keys')
})

test('a key has its history, over the time when it did not exist', async () => {
  const key = b64('/hist/a')
  const revision = async (value) => (await cluster.put('/hist/a', value)).header.revision
  const revisions = [await revision('one'), await revision('two')]
  revisions.push((await cluster.call('v3/kv/deleterange', { key })).header.revision)
  revisions.push(await revision('three'), await revision('three\nand more'))
  await show(page, cluster.url, 'keys?prefix=/hist/&key=/hist/a')
  const history = page.locator('.history')
  await history.getByRole('button', { name: 'Search before the key was created' }).click()
  await history.getByText('No older revisions since').waitFor()
  const shown = await history.locator('li .num').allTextContents()
  const deleted = revisions[2]
  assert.deepEqual(
    shown.map((s) => s.replaceAll(',', '')),
    revisions.reverse().map((r) => (r === deleted ? `${r} deleted` : r)),
  )
  await page.getByRole('link', { name: 'diff' }).click()
  await settled(page)
  assert.equal((await page.locator('.diff').textContent()).trim(), 'three\n+ and more')
  await history.locator('a.num').last().click()
  await page.locator('.value pre').getByText('one').waitFor()
  assert.deepEqual(page.faults, [])
})

test('secrets are read only when asked for', async () => {
  await cluster.put('/registry/secrets/default/token', 'hunter2')
  const bodies = []
  const listen = async (r) => r.url().includes('/v3/kv/range') && bodies.push(await r.text())
  page.on('response', listen)
  await show(page, cluster.url, 'keys?prefix=/registry/secrets/default/&key=/registry/secrets/default/token')
  await page.getByText('This value may be a secret.').waitFor()
  assert.ok(bodies.length > 0 && bodies.every((b) => !b.includes(b64('hunter2'))), 'the value was sent')
  await page.getByRole('button', { name: 'Reveal' }).click()
  await page.locator('.value pre').getByText('hunter2').waitFor()
  page.off('response', listen)
})

test('a range is split by keyboard alone', async () => {
  for (const key of ['/c/1', '/c/2', '/c/3', '/c/4']) await cluster.put(key, 'value') // a suggestion needs two keys
  await show(page, cluster.url, 'overview')
  const tabTo = async (name) => {
    for (let i = 0; i < 60; i++) {
      await page.keyboard.press('Tab')
      if ((await page.evaluate(() => document.activeElement.textContent)) === name) return
    }
    assert.fail(`Tab does not lead to ${name}`)
  }
  const before = await cluster.pontoon('range', 'list')
  const { id } = before.ranges.find((r) => r.from === '"/b"')
  await page.keyboard.press('/')
  await page.keyboard.type(String(id))
  await page.keyboard.press('Enter')
  await page.getByRole('button', { name: 'split' }).waitFor()
  await tabTo('split')
  await page.keyboard.press('Enter')
  await page.locator('.change input:focus').waitFor()
  await page.locator('.change p', { hasText: /^Suggested: .+ divides its size/ }).waitFor()
  await page.keyboard.type('/keyboard/')
  // Previews for the first letters may come before.
  await page.locator('.change [aria-live] p', { hasText: ' at "/keyboard/"' }).waitFor()
  await page.locator('.change button.main:enabled').waitFor() // the preview is there
  const said = (await cluster.run('range', 'split', '/keyboard/', '--dry-run')).replace(/\s+/g, ' ')
  assert.ok(said.startsWith(await page.locator('.change [aria-live] p').textContent()), said)
  await page.keyboard.press('Enter')
  await page.locator('.change .good', { hasText: '"/keyboard/" to' }).waitFor()
  const after = await cluster.pontoon('range', 'list')
  assert.ok(after.ranges.some((r) => r.from === '"/keyboard/"'))
  assert.deepEqual(page.faults, [])
})

test('merge pauses and resumes', async () => {
  await cluster.call('pontoon/v1/setting/put', { name: 'balance', value: b64('{"repairAfter":9223372036854775807}') })
  for (const [act, done] of [
    ['Pause', 'merge is paused'],
    ['Resume', 'no schedulers are paused'],
  ]) {
    await show(page, cluster.url, `plan?do=${act.toLowerCase()}`)
    await page.getByRole('checkbox', { name: /^merge/ }).check()
    await page.getByRole('button', { name: act, exact: true }).click()
    await page.getByText(done).waitFor()
    const { settings } = await cluster.call('pontoon/v1/settings')
    const kept = Buffer.from(settings[0].value, 'base64').toString()
    assert.equal(
      kept,
      act === 'Pause' ? '{"paused":{"merge":true},"repairAfter":9223372036854775807}' : '{"repairAfter":9223372036854775807}',
    )
  }
})

test('the audit log is filtered by method and prefix', async () => {
  await show(page, cluster.url, 'activity?view=changes')
  const methods = async () => [...new Set((await cells('Audit log')).map((r) => r[2]))]
  assert.ok((await methods()).length > 1)
  for (const [method, prefix, want] of [
    ['Admin/BalanceSet', '', 'Admin/BalanceSet'],
    ['', '/keyboard', 'Admin/RangeSplit'],
  ]) {
    await page.getByLabel('Method').selectOption(method)
    await page.getByLabel('Key prefix').fill(prefix)
    await page.getByRole('button', { name: 'Filter' }).click()
    await settled(page)
    assert.deepEqual(await methods(), [want])
  }
})

test('a rule that cannot be met says why', async () => {
  for (const rule of [
    { prefix: '/eu/', require: ['region=eu'] },
    { prefix: '/met/', replicas: 3 },
  ])
    await cluster.call('pontoon/v1/setting/put', { name: `rule/${rule.prefix}`, value: b64(JSON.stringify(rule)) })
  await show(page, cluster.url, 'rules')
  await page.locator('tr', { hasText: '/eu/' }).locator('.pill.bad').waitFor()
  await page.locator('tr.detail', { hasText: 'eligible node' }).waitFor()
  await page.locator('tr', { hasText: '/met/' }).locator('.pill.good').waitFor()
  await page.locator('tr', { hasText: '/met/' }).getByText('node failure').waitFor()
  await check(page, 'rules')
})

test('other sites can change nothing', async () => {
  const origins = [{ Origin: 'http://evil.example' }, { 'Sec-Fetch-Site': 'cross-site' }]
  for (const headers of origins) {
    for (const path of ['v3/kv/put', 'pontoon/v1/range/split', 'pontoon/v1/node/state', 'console/']) {
      const r = await fetch(`${cluster.url}/${path}`, {
        method: 'POST',
        headers: { 'Content-Type': 'text/plain', ...headers },
        body: '{}',
      })
      assert.equal(r.status, 403, `${path} ${JSON.stringify(headers)}: ${await r.text()}`)
    }
  }
})

test('a dead node is a problem within 5 s, and the page opens without a majority', async () => {
  const status = await cluster.pontoon('cluster', 'status')
  // The node that is asked stays, and so does the sequencer, if another one leads.
  const [first, second] = cluster.nodes.slice(1).sort((a, b) => (a.name === status.sequencer) - (b.name === status.sequencer))
  await show(page, cluster.url, 'overview')
  await cluster.kill(first)
  const killed = Date.now()
  await page.locator('.problems').getByText(first.name).first().waitFor({ timeout: 15_000 })
  const took = Date.now() - killed
  await cluster.kill(second)
  const late = await open(browser)
  await show(late, cluster.url, 'overview')
  await late.getByText(/No placement leader: showing/).waitFor({ timeout: 20_000 })
  await late.locator('.problems').getByText(second.name).first().waitFor({ timeout: 20_000 })
  assert.ok(took < 5000, `the page has shown the dead node after ${took} ms`)
})
