// `pontoon console`, with users and a password.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { check, launch, open, settled } from './browser.mjs'
import { Cluster } from './cluster.mjs'

let cluster
let browser
before(async () => {
  cluster = await Cluster.start({ names: ['n1'], flags: ['--enable-console=false'] })
  await cluster.put('/app/a', 'value')
  await cluster.enableAuth()
  browser = await launch()
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

const serve = (...flags) => cluster.console(flags)

test('the key in the address is changed for a cookie', async () => {
  const url = await serve('--user', 'root:pass')
  const { origin } = new URL(url)
  for (const path of ['/console/', '/console/?key=wrong', '/v3/maintenance/status']) {
    const r = await fetch(origin + path)
    assert.equal(r.status, 403)
    await r.text()
  }
  const r = await fetch(url, { redirect: 'manual' })
  assert.equal(r.headers.get('location'), '/console/')
  assert.match(r.headers.get('set-cookie'), /HttpOnly; SameSite=Strict/)
  const page = await open(browser)
  await page.goto(url)
  await settled(page)
  assert.equal(new URL(page.url()).search, '')
  await page.getByText('1 of 1').waitFor() // as root, although the browser has no password
  await check(page, 'console')
})

test('read-only offers and lets through no change', async () => {
  const page = await open(browser)
  await page.goto(await serve('--user', 'root:pass', '--read-only'))
  await settled(page)
  await page.getByRole('link', { name: 'Nodes' }).click()
  await settled(page)
  await page.getByRole('button', { name: 'explain' }).waitFor()
  assert.equal(await page.getByRole('button', { name: 'drain' }).count(), 0)
  const statuses = await page.evaluate(async () => {
    const ask = async (path, body) => (await fetch(`../${path}`, { method: 'POST', body: JSON.stringify(body) })).status
    const key = btoa('/new')
    return [
      await ask('v3/kv/range', { key }),
      await ask('pontoon/v1/range/split', { key, preview: true }),
      await ask('v3/kv/put', { key }),
      await ask('pontoon/v1/range/split', { key }),
      await ask('v3/lease/keepalive', { ID: 1 }),
      await ask('v3/maintenance/snapshot', {}),
    ]
  })
  assert.deepEqual(statuses, [200, 200, 403, 403, 403, 403])
})

test('a browser logs in, and forgets the token with the page', async () => {
  const page = await open(browser)
  await page.goto(await serve())
  await page.getByLabel('User').fill('root')
  await page.getByLabel('Password').fill('wrong')
  await page.getByRole('button', { name: 'Log in' }).click()
  await page.getByRole('alert').waitFor()
  await page.getByLabel('Password').fill('pass')
  await page.getByRole('button', { name: 'Log in' }).click()
  await page.getByText('1 of 1').waitFor()
  const kept = await page.evaluate(() => [localStorage.length, sessionStorage.length, document.cookie])
  assert.deepEqual(kept, [0, 0, ''])
  await page.reload()
  await page.getByLabel('Password').waitFor()
})
