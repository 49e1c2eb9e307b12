// Logins by simple token, by JWT and by certificate.
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { button, check, enter, launch, logIn, open, press, show } from './browser.mjs'
import { Cluster, selfSigned } from './cluster.mjs'

let browser
let dir
before(async () => {
  browser = await launch()
  dir = await mkdtemp(join(tmpdir(), 'pontoon-console-logins-'))
})
after(async () => {
  await browser?.close()
  await rm(dir, { recursive: true })
})

/** Starts a node on which alice may read /app/. */
async function start(t, flags, tls = false) {
  const cluster = await Cluster.start({ names: ['n1'], flags: ['--bcrypt-cost', '4', ...flags], tls })
  t.after(() => cluster.stop())
  await cluster.put('/app/color', 'red')
  await cluster.addUser('alice', ['/app/', '/app0'])
  await cluster.enableAuth()
  return cluster
}

async function openColor(page) {
  await press(page.locator('.tree').getByText('color'))
  await page.locator('.value pre').getByText('red').waitFor()
}

/** Checks that `pontoon console` with alice's credentials names her, and leads to her keys without a refused request. */
async function servesAlice(url) {
  const page = await open(browser)
  await page.goto(url)
  await openColor(page)
  assert.equal(await page.locator('.user').textContent(), 'alice')
  await check(page, 'alice')
  await page.context().close()
}

test('a page that does not poll outlives the token, and ends after 15 idle minutes', async (t) => {
  const ttl = 5
  const cluster = await start(t, ['--auth-token-ttl', String(ttl)])
  const page = await open(browser)
  await page.clock.install()
  await page.goto(`${cluster.url}/console/`)
  await enter(page, 'alice')
  await openColor(page)
  for (let i = 0; i < 2 * (ttl + 3); i++) {
    await page.clock.fastForward(30_000)
    await new Promise((r) => setTimeout(r, 500))
  }
  await assert.rejects(cluster.put('/other', 'v'), /invalid auth token/) // root's token was not used
  const response = page.waitForResponse(/v1\/keys/)
  await press(button(page, 'Refresh'))
  assert.equal((await response).status(), 200)
  await page.clock.fastForward('15:20')
  await page.getByText('logged out after 15 minutes').waitFor()
  assert.doesNotMatch(page.url(), /app/)
})

test('a JWT logs in, and only its user returns to where its session ended', async (t) => {
  const secret = join(dir, 'jwt.key')
  await writeFile(secret, randomBytes(32).toString('hex'))
  const cluster = await start(t, ['--auth-token', `jwt,sign-method=HS256,priv-key=${secret}`])
  const token = await cluster.tokenOf('alice')
  assert.match(token, /^eyJ/)
  await servesAlice(await cluster.console(['--auth-jwt-token', token]))

  for (const next of ['alice', 'root']) {
    const page = await logIn(browser, cluster.url, 'alice')
    await show(page, cluster.url, 'keys?prefix=/app/&key=/app/color')
    cluster.token = await cluster.tokenOf('root')
    await cluster.call('v3/auth/user/changepw', { name: 'alice', password: 'pass' }) // revokes her tokens
    await page.evaluate(() => (location.hash += '&as=hex&after=L2FwcC8%3D'))
    await page.getByText('Your session has expired.').waitFor()
    assert.doesNotMatch(page.url(), /color/)
    await enter(page, next)
    assert.equal(page.url().includes('color'), next === 'alice')
    await page.context().close()
  }
})

test('a certificate logs in through pontoon console', async (t) => {
  const { cert, key } = await selfSigned(dir, 'alice')
  const cluster = await start(t, ['--client-cert-auth', '--trusted-ca-file', cert], true)
  await servesAlice(
    await cluster.console(['--cacert', cluster.tls.cert, '--cert', cert, '--key', key], cluster.nodes[0].secureUrl),
  )
})
