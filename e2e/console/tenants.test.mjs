// The page of tenants, and what a tenant sees, on a real node. The tests build on each other.
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { after, before, test } from 'node:test'
import { check, launch, logIn, review, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'

let cluster
let source
let adoption
let browser
let page
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--bcrypt-cost', '4', '--auto-compaction-retention', '1h'] })
  source = await Cluster.start({ names: ['old'] })
  await cluster.enableAuth()
  browser = await launch()
  page = await logIn(browser, cluster.url, 'root')
  page.faults.length = 0 // the request before the login
})
after(async () => {
  adoption?.kill('SIGKILL')
  await browser?.close()
  await source?.stop()
  await cluster?.stop()
})

const create = (name, limits) => cluster.call('pontoon/v1/tenant/create', { name, password: 'pass', limits })
const button = (name) => page.getByRole('button', { name, exact: true })
const link = (name) => page.getByRole('link', { name, exact: true })
const cell = (name, head) => page.locator('tr', { has: button(name) }).locator(`[data-head="${head}"]`)
const names = () => page.locator('[data-head="Tenant"]').allTextContents()

async function fill(name, keys, leases = 0) {
  const token = await cluster.tokenOf(name)
  const value = b64('x'.repeat(2000))
  for (let i = 0; i < keys; i++) await cluster.call('v3/kv/put', { key: b64(`/app/${i}`), value }, cluster.url, token)
  for (let i = 0; i < leases; i++) await cluster.call('v3/lease/grant', { TTL: 3600 }, cluster.url, token)
}

test('no tenants', async () => {
  await link('Tenants').click()
  await page.getByText('pontoon tenant create NAME').waitFor()
})

test('3 tenants', async () => {
  await create('blue', { bytes: 1 << 20, keys: 500, leases: 20, writes: 1000 })
  await create('green', { bytes: 8 << 20 })
  await create('red', { keys: 20 })
  await source.put('/registry/pods/default/web', 'pod')
  const args = ['adopt', 'start', 'old', '--from', source.url, '--for-user', 'green', '--yes']
  adoption = spawn(cluster.bin, [...args, '--endpoints', cluster.url, '--user', 'root:pass'], {
    stdio: ['ignore', 'ignore', 'inherit'],
  })
  await fill('red', 20)
  await cell('green', 'Adoptions').getByText('following').waitFor()
  await cell('red', 'State').getByText('full: no new keys').waitFor()
  await fill('blue', 200, 17)
  await cell('blue', 'Writes/s')
    .getByText(/^[1-9].* of 1,000/)
    .waitFor()
  await cell('blue', 'Keys').getByText('200 of 500').waitFor()
  await cell('blue', 'State').getByText('leases at 85%').waitFor()
  assert.equal(await cell('blue', 'Leases').textContent(), '17 of 20')
  assert.deepEqual(await names(), ['red', 'blue', 'green'])
  await button('green').click()
  await page.getByRole('table', { name: 'Adoptions of green' }).getByText(new URL(source.url).host).waitFor()
  await review(page, 'tenants-3')
  if (process.env.CONSOLE_SHOTS) {
    const path = new URL('../../docs/console/tenants-light.png', import.meta.url).pathname
    await page.screenshot({ path, clip: { x: 0, y: 0, width: 1280, height: 640 } })
  }
  await check(page, '3 tenants')
  await link('keys').click()
  await page.locator('.tree').getByText('/registry/').waitFor()
})

test('the overview names a full tenant, and links to the page', async () => {
  await show(page, cluster.url, 'overview')
  const warning = page.locator('.warnings li', { hasText: 'full quota: tenant red' })
  await warning.getByRole('link', { name: 'tenants' }).click()
  await button('red').waitFor()
})

test('a tenant is led to its keys, and not to the viewer role', async () => {
  const own = await logIn(browser, cluster.url, 'blue')
  await own.locator('.tree').waitFor()
  for (const view of ['overview', 'tenants']) {
    await show(own, cluster.url, view)
    await own.getByText('A tenant can view only its own keys').waitFor()
    assert.doesNotMatch(await own.locator('main').textContent(), /viewer|green/)
  }
  assert.deepEqual(await own.getByRole('navigation', { name: 'Main' }).getByRole('link').allTextContents(), ['Keys'])
  await review(own, 'tenant-denied')
  await own.getByRole('link', { name: 'your keys' }).click()
  await own.locator('.tree').getByText('/app/').waitFor()
  await own.context().close()
})

test('a user who may read part of a tenant begins there', async () => {
  await cluster.addUser('ops', ['/blue//app/', '/blue//app0'])
  await cluster.call('pontoon/v1/namespace/set', { user: 'ops', prefix: b64('/blue/') })
  const own = await logIn(browser, cluster.url, 'ops')
  await own.locator('.tree').getByText('100').waitFor()
  assert.equal(await own.getByLabel('Prefix').inputValue(), '/app/')
  await own.context().close()
})

test('1,000 tenants', async (t) => {
  await show(page, cluster.url, 'keys')
  for (let i = 1; i <= 997; i++) await create(`team-${i}`, i % 10 ? { bytes: 1 << 20, keys: 10, leases: 100 } : {})
  await fill('team-996', 10)
  await fill('team-501', 9, 30)
  const calls = new Set()
  page.on('request', (r) => calls.add(`${new URL(r.url()).pathname} ${r.postData()}`))
  const start = Date.now()
  await show(page, cluster.url, 'tenants')
  await page.getByText('1–50 of 1,000').waitFor()
  t.diagnostic(`the page appeared after ${Date.now() - start} ms`)
  await cell('team-996', 'State').getByText('full').waitFor()
  await cell('team-501', 'State').getByText('keys at 90%').waitFor()
  // blue no longer has a lease limit, because its user ops has none.
  assert.deepEqual((await names()).slice(0, 6), ['red', 'team-996', 'team-501', 'green', 'blue', 'team-1'])
  await cell('team-10', 'Size').getByText('0 B').waitFor() // it has no quota
  await review(page, 'tenants-1000')
  await check(page, '1,000 tenants')

  const seen = await names()
  while (await link('next').count()) {
    await link('next').click()
    await page
      .getByText(`${seen.length + 1}–`)
      .first()
      .waitFor()
    seen.push(...(await names()))
  }
  assert.equal(new Set(seen).size, 1000)
  await page.getByLabel('Filter tenants').pressSequentially('ops')
  await button('blue').waitFor()
  assert.deepEqual(await names(), ['blue'])
  await show(page, cluster.url, 'tenants?page=99')
  await page.getByText('951–1,000 of 1,000').waitFor()
  await show(page, cluster.url, 'tenants?tenant=team-700')
  await page.getByText('/team-700/').waitFor()
  assert.deepEqual(
    [...calls].filter((c) => /v1|v3/.test(c) && !/overview|auth\/status/.test(c)),
    ['/pontoon/v1/tenant/list {"usage":true}'],
  )

  await show(page, cluster.url, 'tenants?order=leases&tenant=blue')
  await page.emulateMedia({ colorScheme: 'dark' })
  for (const width of [800, 400]) {
    await page.setViewportSize({ width, height: 1100 })
    await review(page, `tenants-1000-${width}px`)
    await check(page, `${width} px`, ['color-contrast'])
  }
})
