// Chromium, and what must hold on every page.
import assert from 'node:assert/strict'
import { accessSync, constants } from 'node:fs'
import { readFile } from 'node:fs/promises'
import { createRequire } from 'node:module'
import { delimiter, join } from 'node:path'
import { chromium } from 'playwright-core'

const axe = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8')

function onPath(...names) {
  for (const name of names) {
    for (const dir of (process.env.PATH ?? '').split(delimiter)) {
      try {
        accessSync(join(dir, name), constants.X_OK)
        return join(dir, name)
      } catch {
        // the next one
      }
    }
  }
  throw new Error(`none of ${names.join(', ')} is on PATH`)
}

export const launch = () =>
  chromium.launch({
    executablePath: onPath('chromium', 'chromium-browser', 'google-chrome'),
    args: [
      '--disable-gpu',
      '--disable-quic',
      '--no-first-run',
      '--disable-background-networking',
      '--disable-component-update',
      '--disable-sync',
    ],
  })

/** A window that remembers everything that went wrong in it. */
export async function open(browser, { width = 1280, height = 800, scheme = 'light', selfSigned = false } = {}) {
  const context = await browser.newContext({
    viewport: { width, height },
    colorScheme: scheme,
    timezoneId: 'UTC',
    locale: 'en-GB',
    ignoreHTTPSErrors: selfSigned,
  })
  const page = await context.newPage()
  page.faults = []
  page.on('console', (m) => page.faults.push(`console: ${m.text()}`))
  page.on('pageerror', (e) => page.faults.push(`error: ${e.message}`))
  page.on('dialog', (d) => {
    page.faults.push(`dialog: ${d.message()}`)
    d.dismiss()
  })
  await page.exposeFunction('breach', (text) => page.faults.push(`policy: ${text}`))
  await page.addInitScript(() => {
    document.addEventListener('securitypolicyviolation', (e) => window.breach(`${e.violatedDirective} ${e.blockedURI}`))
  })
  return page
}

/** Opens a window as a user whose password is "pass". */
export async function logIn(browser, url, user, options = {}) {
  const page = await open(browser, options)
  await page.goto(`${url}/console/`)
  await enter(page, user)
  return page
}

/** Fills in the login form. */
export async function enter(page, user) {
  await page.getByLabel('User').fill(user)
  await page.getByLabel('Password').fill('pass')
  await page.getByRole('button', { name: 'Log in' }).click()
  await page.getByRole('button', { name: 'log out' }).waitFor()
}

/** Moves the pointer to an element through everything in between, as a hand does, and clicks it. */
export async function press(locator) {
  await locator.scrollIntoViewIfNeeded()
  const { x, y, width, height } = await locator.boundingBox()
  await locator.page().mouse.move(x + width / 2, y + height / 2, { steps: 8 })
  await locator.click()
}

export const button = (within, name) => within.getByRole('button', { name, exact: true })

/** The cells of a table, row by row. */
export const cellsOf = (page, name) =>
  page
    .getByRole('table', { name, exact: true })
    .evaluate((t) => [...t.querySelectorAll('tbody > tr:not(.detail)')].map((r) => [...r.cells].map((c) => c.textContent)))

/** Holds back the page's calls of a method, like a slow link, until the returned function is called. */
export async function holdBack(page, path) {
  let release
  const released = new Promise((resolve) => (release = resolve))
  await page.route(`**/pontoon/v1/${path}`, async (route) => {
    await released
    await route.continue()
  })
  return release
}

/** Saves a screenshot for review in the directory $CONSOLE_REVIEW, if that is set. */
export async function review(page, name) {
  if (process.env.CONSOLE_REVIEW) await page.screenshot({ path: join(process.env.CONSOLE_REVIEW, `${name}.png`) })
}

/** Shows an address of the console, and waits until it has its data. */
export async function show(page, url, hash) {
  const to = `${url}/console/#/${hash}`
  if (page.url().startsWith(`${url}/console/`)) await page.evaluate((h) => (location.hash = h), `#/${hash}`)
  else await page.goto(to)
  await settled(page)
}

export async function settled(page) {
  await page.waitForSelector('main')
  // An address is shown in the next turn, and its data is read in the one after that.
  await page.evaluate(() => new Promise((r) => setTimeout(r, 20)))
  await page.waitForFunction(() => !document.querySelector('.loading'))
}

/** Checks what holds on every page: nothing went wrong, nothing is cut off, and axe finds nothing by its rules. */
export async function check(page, what, rules = undefined) {
  const wide = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth)
  if (wide > 0) {
    const widest = await page.evaluate(() =>
      [...document.querySelectorAll('main *, header *')]
        .filter((e) => e.getBoundingClientRect().right > innerWidth + 1 && !e.closest('pre, .fields, .unseen, thead'))
        .slice(0, 5)
        .map((e) => `${e.tagName}.${e.getAttribute('class')} ${e.textContent.slice(0, 60)}`),
    )
    assert.fail(`${what}: the page scrolls sideways by ${wide} px: ${widest.join(' | ')}`)
  }
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe)
  const found = await page.evaluate(async (rules) => {
    const { violations } = await window.axe.run(document, { resultTypes: ['violations'], ...(rules && { runOnly: rules }) })
    return violations.flatMap((v) =>
      v.nodes.slice(0, 3).map((n) => `${v.id}: ${n.html.slice(0, 160)} ${n.any[0]?.message ?? ''}`),
    )
  }, rules)
  assert.deepEqual(found, [], `${what}: axe`)
  assert.deepEqual(page.faults, [], what)
}
