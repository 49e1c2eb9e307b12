// Every screen in each width and colour scheme, with answers that have a bit of everything.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { check, launch, open, show } from './browser.mjs'
import { Cluster } from './cluster.mjs'
import { answers, backwards, evil, mock, overview } from './mock.mjs'

const seven = 'search=7&range=7'
const views = [
  'overview',
  'heat',
  'heat?as=table&kind=bytes',
  'ranges',
  `ranges?${seven}`,
  `ranges?${seven}&do=split`,
  `ranges?${seven}&do=why`,
  'nodes?node=11529215046068469760&do=why',
  'nodes?node=11529215046068469761&do=decommission',
  'nodes?node=11529215046068469762',
  'rules',
  'tenants?tenant=blue',
  'plan',
  'plan?do=resume',
  'plan?do=settings',
  'keys?prefix=/registry/pods/',
  'keys?prefix=/app/&key=/app/json',
  ...['slow', 'users', 'watchers', 'transactions', 'leases', 'changes'].map((v) => `activity?view=${v}`),
]

let cluster
let browser
before(async () => {
  cluster = await Cluster.start({ names: ['n1'] })
  browser = await launch()
  await cluster.put('/app/json', JSON.stringify({ name: evil, list: [1, { deep: backwards }], big: 'x'.repeat(300) }))
  await cluster.put('/app/json', JSON.stringify({ name: evil, list: [1, 2], big: 'x'.repeat(300) }))
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

const colours = ['color-contrast', 'link-in-text-block']

for (const width of [400, 1280, 3840]) {
  test(`${width} px, light and dark`, async () => {
    const page = await open(browser, { width, height: width === 400 ? 800 : 1000 })
    await mock(page)
    const wrong = []
    for (const view of views) {
      await show(page, cluster.url, view)
      await check(page, view).catch((e) => wrong.push(e.message))
      await page.emulateMedia({ colorScheme: 'dark' })
      await check(page, `${view}, dark`, colours).catch((e) => wrong.push(e.message))
      await page.emulateMedia({ colorScheme: 'light' })
      page.faults.length = 0
    }
    assert.equal(wrong.join('\n'), '')
    await page.context().close()
  })
}

test('text stays text', async () => {
  const page = await open(browser)
  await mock(page)
  for (const view of views) {
    await show(page, cluster.url, view)
    const text = await page.evaluate(() => document.body.textContent)
    assert.ok(!/[^\P{C}\n\t]/u.test(text), `${view} has characters that cannot be seen`)
    assert.equal(await page.locator('main img, main script, main iframe').count(), 0, view)
  }
  await show(page, cluster.url, 'overview')
  await page
    .getByText(`split at ${backwards.replace('\u202e', '\\u202e')}`)
    .first()
    .waitFor()
  await page.getByRole('link', { name: evil }).first().waitFor()
  assert.deepEqual(page.faults, [])
  await page.context().close()
})

test('without a placement leader the page says so', async () => {
  const page = await open(browser)
  await mock(page, { 'pontoon/v1/overview': () => ({ ...overview, leader: undefined, errors: ['placement has no leader'] }) })
  await show(page, cluster.url, 'overview')
  await page.getByText('No placement leader: showing the local view of n1').waitFor()
  await page.context().close()
})

test('a hidden page asks for nothing, and at most two calls run at once', async () => {
  const page = await open(browser)
  let [running, most, calls] = [0, 0, 0]
  await page.route(/\/(v3|pontoon\/v1)\//, async (route) => {
    most = Math.max(most, ++running)
    calls++
    await new Promise((r) => setTimeout(r, 30))
    running--
    const path = new URL(route.request().url()).pathname.slice(1)
    await route.fulfill({ json: answers[path]?.(route.request().postDataJSON()) ?? {} })
  })
  await show(page, cluster.url, 'activity?view=leases')
  assert.equal(most, 2)
  await show(page, cluster.url, 'overview')
  await page.evaluate(() => {
    Object.defineProperty(document, 'hidden', { get: () => true })
    document.dispatchEvent(new Event('visibilitychange'))
  })
  await page.waitForTimeout(100) // what has begun ends
  const begun = calls
  await page.waitForTimeout(2500) // the overview is asked for every two seconds
  assert.equal(calls, begun)
  await page.context().close()
})
