// Verdicts that stop being true while they are shown. The tests build on each other.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { button, check, launch, open, press, review, show } from './browser.mjs'
import { Cluster } from './cluster.mjs'

let cluster
let browser
let page
before(async () => {
  cluster = await Cluster.start({ flags: ['--replicas', '3'] })
  browser = await launch()
  page = await open(browser)
})
after(async () => {
  await browser?.close()
  await cluster?.stop()
})

const safe = () => page.getByText('n3 is drained and safe to stop')

async function drain() {
  await show(page, cluster.url, 'nodes')
  await press(button(page.locator('tr', { has: page.getByRole('link', { name: 'n3' }) }), 'drain'))
  await press(button(page, 'Drain'))
  await safe().waitFor()
}

/** Runs a function while the node that serves the console hangs, with its connections open. */
async function whileFrozen(run) {
  cluster.node('n1').process.kill('SIGSTOP')
  try {
    await run()
  } finally {
    cluster.node('n1').process.kill('SIGCONT')
  }
}

test('a link that is opened in a hidden tab loads when the tab is shown', async () => {
  await cluster.put('/app/color', 'red')
  const tab = await open(browser)
  await tab.addInitScript(() => Object.defineProperty(document, 'hidden', { get: () => !window.shown }))
  await tab.goto(`${cluster.url}/console/#/keys?prefix=/app/&key=/app/color`)
  await tab.locator('.loading').first().waitFor()
  await tab.waitForTimeout(300) // for the effects that would load the data
  await tab.evaluate(() => {
    window.shown = true
    document.dispatchEvent(new Event('visibilitychange'))
  })
  await tab.locator('.value pre').getByText('red').waitFor()
  await tab.context().close()
})

test('the dialog says that somebody else has undrained the node', async () => {
  await drain()
  await cluster.run('node', 'undrain', 'n3', '--yes')
  await page.locator('.change').getByText('n3 was undrained in the meantime').waitFor()
  await press(button(page, 'Close'))
})

test('"safe to stop" expires within 3 s if the node of the console hangs', async () => {
  await drain()
  await whileFrozen(async () => {
    // The page's own timer is due after any of the console's that expires sooner, however busy the machine is.
    const text = await page.evaluate(async () => {
      await new Promise((r) => setTimeout(r, 3100))
      return document.body.textContent
    })
    assert.doesNotMatch(text, /safe to stop/)
    assert.match(text, /Do not stop n3 now/)
    await review(page, 'verdict-expired')
  })
  await safe().waitFor()
})

test('Nodes and the page of a node keep the verdict after the dialog is closed', async () => {
  await press(button(page, 'Close'))
  await page.locator('.change').waitFor({ state: 'detached' })
  await safe().waitFor()
  await page
    .locator('[data-head="Latency"]', { hasText: /\dm?s$/ })
    .first()
    .waitFor()
  await page.locator('[data-head="CPU"]', { hasText: /\d%$/ }).first().waitFor()
  await review(page, 'nodes-drained')
  page.faults.length = 0 // requests during the election
  await check(page, 'a drained node')
  await press(page.getByRole('link', { name: 'n3' }))
  await page.getByRole('heading', { name: 'Node n3' }).waitFor()
  await safe().waitFor()
})

test('the overview does not stay healthy if the node of the console hangs', async () => {
  await cluster.run('node', 'undrain', 'n3', '--yes')
  await show(page, cluster.url, 'overview')
  await page.locator('.state:not(.bad)', { hasNotText: 'unknown' }).waitFor()
  await whileFrozen(async () => {
    await page.getByText('Status unknown').waitFor({ timeout: 10_000 }) // a request times out after 20 s
    await page.getByText('Out of date').waitFor()
  })
})
