// Screenshots of each page, on six nodes in three zones under load. $CONSOLE_SHOTS saves those that the
// manual shows in docs/console.
// $CONSOLE_LOAD is the number of seconds that the load runs first: the heat map gains one column per minute.
import assert from 'node:assert/strict'
import { mkdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { launch, open, settled, show } from './browser.mjs'
import { Cluster } from './cluster.mjs'
import { Load, pod, splits } from './load.mjs'

const sizeMax = 200 << 10
const folder = new URL('../../docs/console/', import.meta.url)

let cluster
let browser
let load
before(async () => {
  cluster = await Cluster.start({
    names: ['n1', 'n2', 'n3', 'n4', 'n5', 'n6'],
    flags: ['--initial-splits', splits.join()],
    each: (i) => ['--node-labels', `zone=${'abc'[i >> 1]}`],
  })
  browser = await launch()
  load = new Load(cluster)
  await load.fill()
  await cluster.run('backup', 'schedule', join(cluster.dir, 'backups'), '--every', '2m')
  load.start()
  await new Promise((r) => setTimeout(r, 1000 * Number(process.env.CONSOLE_LOAD ?? 5)))
})
after(async () => {
  await load?.stop()
  await browser?.close()
  await cluster?.stop()
})

const screens = {
  overview: 'overview',
  heat: 'heat',
  ranges: 'ranges',
  nodes: 'nodes',
  node: 'nodes',
  plan: 'plan?why=7',
  keys: `keys?prefix=/registry/pods/kube-system/&key=${pod}`,
  activity: 'activity?view=watchers',
}

const published = new Set([
  'overview-light',
  'heat-dark',
  'ranges-light',
  'nodes-light',
  'node-light',
  'plan-light',
  'activity-light',
])

for (const scheme of ['light', 'dark']) {
  test(scheme, async () => {
    const page = await open(browser, { height: 800, scheme })
    await show(page, cluster.url, 'overview')
    await page.getByText('6 of 6').waitFor()
    assert.equal(await page.locator('.zone').count(), 3)
    await page.getByText('On schedule').waitFor()
    for (const [name, hash] of Object.entries(screens)) {
      await page.evaluate((h) => (location.hash = `#/${h}`), hash)
      await page.waitForTimeout(300)
      await settled(page)
      if (name === 'ranges') {
        await page.locator('tbody button').nth(3).click()
        await settled(page)
      }
      if (name === 'node') {
        await page.getByRole('link', { name: 'n1', exact: true }).click()
        await settled(page)
      }
      if (name === 'heat' && (await page.locator('.heatmap').count()))
        await page.locator('.heatmap canvas').hover({ position: { x: 700, y: 260 } })
      await page.waitForTimeout(300)
      const png = await page.screenshot()
      assert.ok(png.length <= sizeMax, `${name} has ${png.length} bytes`)
      if (process.env.CONSOLE_SHOTS && published.has(`${name}-${scheme}`)) {
        await mkdir(folder, { recursive: true })
        await writeFile(new URL(`${name}-${scheme}.png`, folder), png)
      }
    }
    assert.deepEqual(page.faults, [])
  })
}
