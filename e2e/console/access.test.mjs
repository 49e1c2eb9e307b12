// What users other than root see.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { check, launch, logIn, press, settled, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'

let cluster
let browser
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--initial-splits', '/secret/', '--bcrypt-cost', '4'], tls: true })
  await cluster.put('/app/color', 'red')
  await cluster.call('v3/auth/role/add', { name: 'app' })
  await cluster.call('v3/auth/role/grant', { name: 'app', perm: { key: b64('/app/'), range_end: b64('/app0') } })
  for (const [user, role] of Object.entries({ root: 'root', alice: 'app', oncall: 'pontoon:viewer' })) {
    await cluster.call('v3/auth/user/add', { name: user, password: 'pass' })
    await cluster.call('v3/auth/user/grant', { user, role })
  }
  await cluster.call('v3/auth/enable')
  cluster.token = (await cluster.call('v3/auth/authenticate', { name: 'root', password: 'pass' })).token
  browser = await launch()
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

test('a user without a role for the cluster begins at their keys, and nothing is refused', async () => {
  await cluster.run('tenant', 'create', 'blue', '--user', 'root:pass', '--yes')
  await cluster.call('v3/auth/user/changepw', { name: 'blue', password: 'pass' })
  const { token } = await cluster.call('v3/auth/authenticate', { name: 'blue', password: 'pass' })
  await cluster.call('v3/kv/put', { key: b64('color'), value: b64('red') }, cluster.url, token)
  for (const user of ['alice', 'blue']) {
    const page = await logIn(browser, cluster.url, user)
    await press(page.locator('.tree').getByText('color'))
    await page.locator('.value pre').getByText('red').waitFor()
    await settled(page)
    assert.deepEqual(
      page.faults.filter((fault) => fault.includes('403')),
      [],
    )
    const { lines = [] } = await cluster.call('pontoon/v1/audit', { user })
    assert.doesNotMatch(lines.map((line) => atob(line)).join('\n'), /Admin\//)
    await page.context().close()
  }
})

test('an operator is offered what the role permits, and nothing else', async () => {
  await cluster.call('v3/auth/user/add', { name: 'ops', password: 'pass' })
  await cluster.call('v3/auth/user/grant', { user: 'ops', role: 'pontoon:operator' })
  const page = await logIn(browser, cluster.url, 'ops')
  await page.getByText('1 of 1').waitFor()
  assert.equal(await page.getByRole('navigation', { name: 'Main' }).getByText('Keys').count(), 0)
  page.faults.length = 0 // the request before the login
  for (const view of ['heat', 'tenants', 'nodes', 'plan?do=settings', 'rules', 'activity']) {
    await show(page, cluster.url, view)
    await check(page, `${view} as an operator`) // no request was denied
    assert.equal(await page.locator('a[href^="#/keys"]').count(), 0, `${view} links to keys`)
  }
  const views = await page.getByRole('navigation', { name: 'Activity' }).getByRole('link').allTextContents()
  assert.deepEqual(views, ['slow requests', 'users', 'watchers', 'transactions'])
  await show(page, cluster.url, 'nodes')
  assert.ok((await page.locator('main').getByText('drain', { exact: true }).count()) > 0)
  await page.context().close()
})

test('a user logs in over TLS', async () => {
  const { secureUrl } = cluster.nodes[0]
  const page = await logIn(browser, secureUrl, 'root', { selfSigned: true })
  const response = await page.waitForResponse(`${secureUrl}/pontoon/v1/overview`)
  assert.match((await response.securityDetails()).protocol, /^TLS/)
  await page.getByText('1 of 1').waitFor()
  await show(page, secureUrl, 'keys?prefix=/app/&key=/app/color')
  await page.locator('.value pre').getByText('red').waitFor()
  await page.context().close()
})

test('a user who opens a page of the cluster is led to their keys', async () => {
  const page = await logIn(browser, cluster.url, 'alice')
  await page.locator('.tree').waitFor()
  await show(page, cluster.url, 'overview')
  await page.getByText('etcdctl user grant-role alice pontoon:viewer').waitFor()
  await page.getByRole('link', { name: '/app/' }).waitFor()
  page.faults.length = 0 // the browser logs each denied request
  await check(page, 'denied')
  await page.getByRole('link', { name: '/app/' }).click()
  await page.locator('.tree').getByText('color').waitFor()
})

test('a viewer has a read-only console without keys', async () => {
  const page = await logIn(browser, cluster.url, 'oncall')
  await page.getByText('1 of 1').waitFor()
  page.faults.length = 0 // the request before the login
  const pages = await page.getByRole('navigation', { name: 'Main' }).getByRole('link').allTextContents()
  assert.deepEqual(pages, ['Overview', 'Ranges', 'Nodes', 'Plan', 'Rules'])
  const look = async (what) => {
    assert.doesNotMatch(await page.locator('main').textContent(), /secret/, what)
    assert.equal(await page.getByRole('button', { name: /^(split|move|drain|decommission|pause)$/ }).count(), 0, what)
    await check(page, what) // no request was denied
  }
  for (const view of ['ranges', 'ranges?search=4&range=4&do=why', 'plan?do=settings', 'rules', 'nodes']) {
    await show(page, cluster.url, view)
    await look(view)
  }
  await page.getByRole('link', { name: 'n1' }).click()
  await page.getByRole('table', { name: 'Ranges of n1' }).waitFor()
  await settled(page)
  await look('node')
  await show(page, cluster.url, 'heat')
  await page.getByText('it requires the root role').waitFor()
})
