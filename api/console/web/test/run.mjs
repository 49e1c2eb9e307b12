// Builds the tests, which Node cannot read as TypeScript, and runs them.
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { run } from 'node:test'
import { spec } from 'node:test/reporters'
import { build } from 'esbuild'

const dir = await mkdtemp(join(tmpdir(), 'console-test-'))
const outfile = join(dir, 'all.mjs')
await build({
  entryPoints: [new URL('all.test.ts', import.meta.url).pathname],
  outfile,
  bundle: true,
  format: 'esm',
  platform: 'node',
  target: 'node26',
  sourcemap: 'inline',
})
run({ files: [outfile] })
  .on('test:fail', () => (process.exitCode = 1))
  .on('end', () => rm(dir, { recursive: true }))
  .compose(spec)
  .pipe(process.stdout)
