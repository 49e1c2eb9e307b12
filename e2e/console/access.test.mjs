// What users other than root see.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, check, enter, holdBack, launch, logIn, press, review, settled, show } from './browser.mjs'
import { b64, Cluster } from './cluster.mjs'

let cluster
let browser
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--initial-splits', '/secret/', '--bcrypt-cost', '4'], tls: true })
  await cluster.put('/app/color', 'red')
  await cluster.addUser('alice', ['/app/', '/app0'])
  await cluster.addUser('oncall', 'pontoon:viewer')
  await cluster.enableAuth()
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
  await cluster.addUser('ops', 'pontoon:operator')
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
  page.faults.length = 0 // the browser logs each denied request
  await check(page, 'denied')
  await page.getByRole('link', { name: 'your keys' }).click()
  await page.locator('.tree').getByText('/app/').click()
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

/** Checks that neither the page, its fields nor its address have a text. */
async function lacks(page, text) {
  await settled(page)
  const fields = await page.locator('input').evaluateAll((all) => all.map((input) => input.value))
  assert.doesNotMatch([page.url(), await page.locator('body').textContent(), ...fields].join(' '), text)
}

/** Opens the dialog that splits at a key, as the operator. */
async function previewSplit(key) {
  const { id } = (await cluster.call('pontoon/v1/range/show', { key: b64(key) })).range.range
  const page = await logIn(browser, cluster.url, 'ops')
  await show(page, cluster.url, `ranges?search=${key}`)
  await show(page, cluster.url, `ranges?range=${id}&do=split&at=${key}`)
  await page.locator('.change button.main:enabled').waitFor()
  return page
}

test('nothing of a user is left for the next one in the tab', async () => {
  const page = await previewSplit('/payroll/a')
  await press(button(page, 'Split'))
  await page.locator('.change .good', { hasText: '/payroll/a' }).waitFor()
  await page.getByRole('combobox').fill('/payroll/typed')
  for (const next of ['blue', 'oncall']) {
    await press(button(page, 'log out'))
    await lacks(page, /payroll/)
    await enter(page, next)
    await lacks(page, /payroll/)
  }
  for (let i = 0; i < 2; i++) {
    await page.goBack()
    await lacks(page, /payroll/)
  }
  await page.context().close()
})

test('a response that arrives after the logout does not reach the next user', async () => {
  const page = await previewSplit('/payroll/b')
  const release = await holdBack(page, 'range/split')
  await press(button(page, 'Split'))
  await press(button(page, 'log out'))
  await enter(page, 'oncall')
  release()
  await page.waitForResponse(/v1\/overview/)
  await page.waitForResponse(/v1\/overview/)
  await lacks(page, /payroll|abort/i)
  await page.context().close()
})

test('Keys starts from any permission, and no request is refused', async () => {
  const letters = Array.from({ length: 120 }, (_, i) => `/app/b${100 + i}`)
  for (const key of [...letters, '/app/x']) await cluster.put(key, 'v')
  const cases = {
    nothing: [[['/empty/', '/empty0']], ['/empty/']],
    single: [[['/app/color']], ['/app/color']],
    span: [[['/app/a', '/app/m']], [...letters, '/app/color']],
    mixed: [
      [['/app/c', '/app/m'], ['/app/color'], ['/jobs/', '/jobs0']],
      ['/app/color', '/jobs/'],
    ],
  }
  for (const [user, [grants, want]] of Object.entries(cases)) {
    await cluster.addUser(user, ...grants)
    const page = await logIn(browser, cluster.url, user)
    await page.waitForURL(/#\/keys/)
    await press(page.getByRole('link', { name: 'Keys', exact: true }))
    await page.getByText('Only what your roles permit').waitFor()
    const listed = await page.locator('.tree .key').allTextContents()
    if (want.length > 100) {
      await press(page.getByRole('link', { name: 'next page' }))
      await page.locator('.tree').getByText('/app/color').waitFor()
      listed.push(...(await page.locator('.tree .key').allTextContents()))
    }
    assert.deepEqual(listed, want, user)
    await press(page.locator('.tree a', { hasText: /color|empty/ }))
    await page.getByText(/^(red|No keys have this prefix\.)$/).waitFor()
    await review(page, `keys-${user}`)
    const { lines = [] } = await cluster.call('pontoon/v1/audit', { user })
    assert.deepEqual(lines.map(atob), [], user)
    await page.context().close()
  }
})

test('a secret is hidden under any prefix', async () => {
  const page = await logIn(browser, cluster.url, 'root')
  for (const key of ['/blue//registry/secrets/default/db', '/k8s-2/secrets/default/db']) {
    await cluster.put(key, 'hunter2')
    await show(page, cluster.url, `keys?key=${key}`)
    await button(page, 'Reveal').waitFor()
    await lacks(page, /hunter2/)
    await press(button(page, 'Reveal'))
    await page.locator('.value pre').getByText('hunter2').waitFor()
  }
  await page.context().close()
})
