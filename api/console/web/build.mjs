// Builds ../dist. The same source gives the same bytes.
import { copyFile, readFile, rm } from 'node:fs/promises'
import { gzipSync } from 'node:zlib'
import { build } from 'esbuild'

const budget = 120 << 10 // of everything, packed
const dist = new URL('../dist/', import.meta.url)
const src = new URL('src/', import.meta.url)
const files = ['console.js', 'console.css', 'index.html', 'icon.svg']

await rm(dist, { recursive: true, force: true })
await build({
  absWorkingDir: new URL('.', import.meta.url).pathname,
  entryPoints: { console: 'src/main.tsx' },
  outdir: '../dist',
  bundle: true,
  minify: true,
  format: 'iife',
  target: ['chrome120', 'firefox121', 'safari17.4'],
  jsx: 'automatic',
  jsxImportSource: 'preact',
  legalComments: 'none',
  charset: 'utf8',
})
await build({
  absWorkingDir: new URL('.', import.meta.url).pathname,
  entryPoints: ['src/console.css'],
  outdir: '../dist',
  bundle: true,
  minify: true,
  target: ['chrome120', 'firefox121', 'safari17.4'],
})
for (const name of ['index.html', 'icon.svg']) await copyFile(new URL(name, src), new URL(name, dist))

let total = 0
for (const name of files) total += gzipSync(await readFile(new URL(name, dist)), { level: 9 }).length
console.log(`${files.length} files, ${(total / 1024).toFixed(1)} KiB packed; the budget is ${budget / 1024} KiB`)
if (total > budget) process.exit(1)
