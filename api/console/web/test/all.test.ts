import assert from 'node:assert/strict'
import { type TestContext, test } from 'node:test'
import {
  boundText,
  clean,
  compare,
  fromBase64,
  fromText,
  join,
  keyBytes,
  keyText,
  leaseText,
  prefixEnd,
  spanText,
  toBase64,
  valueText,
} from '../src/bytes'
import { decode } from '../src/decode'
import { difference, diffLines, wordsOf } from '../src/diff'
import { below, readableSpans, type Span } from '../src/grants'
import { cpuUsed, domainText, ruleTone, verdict } from '../src/health'
import { areaOf, compact, groups, spotAt } from '../src/heatrows'
import { record, type Sample } from '../src/samples'
import { select, stateOf, tenantsOf } from '../src/tenants'
import { duration, latency, percent, size } from '../src/text'
import type { TenantStatus } from '../src/types'

test('keys have the escapes of Go, and come back from them', () => {
  const cases: [Uint8Array, string][] = [
    [fromText('/registry/pods/a b'), '/registry/pods/a b'],
    [fromText('a\\x41'), 'a\\\\x41'],
    [fromText('שלום 😀 é'), 'שלום 😀 é'],
    [fromText('\u202egnp\u200b\ufeff\u00a0'), '\\u202egnp\\u200b\\ufeff\\u00a0'],
    [fromText('\0\n\t\x7f\u{e0001}'), '\\x00\\n\\t\\x7f\\U000e0001'],
    [Uint8Array.of(0xff, 0xc0, 0x80, 0xed, 0xa0, 0x80, 0xe2, 0x82), '\\xff\\xc0\\x80\\xed\\xa0\\x80\\xe2\\x82'],
  ]
  for (const [key, text] of cases) {
    assert.equal(keyText(key), text)
    assert.deepEqual(keyBytes(text), key)
  }
  assert.deepEqual(keyBytes('C:\\dir \\q'), fromText('C:\\dir \\q'))
})

test('any bytes come back from their text', () => {
  let state = 7
  const random = () => (state = (state * 48271) % 0x7fffffff)
  for (let i = 0; i < 5000; i++) {
    const key = Uint8Array.from(
      { length: random() % 12 },
      () => [92, 120, 52, 0xe2, 0x80, 0xae, random() & 0xff][random() % 7] as number,
    )
    assert.deepEqual(keyBytes(keyText(key)), key, `${key}`)
    assert.deepEqual(fromBase64(toBase64(key)), key)
  }
})

test('ends of prefixes', () => {
  assert.deepEqual(prefixEnd(fromText('a/')), fromText('a0'))
  assert.deepEqual(prefixEnd(Uint8Array.of(97, 255, 255)), Uint8Array.of(98))
  assert.deepEqual(prefixEnd(Uint8Array.of(255)), Uint8Array.of(0))
  assert.ok(compare(fromText('a'), fromText('ab')) < 0 && compare(fromText('b'), fromText('ab')) > 0)
})

test('names have no invisible characters', () => {
  assert.equal(clean('n1\u202e\u0007<b>'), 'n1\\u202e\\a<b>')
  assert.equal(valueText('a\u202eb\nc\n'), 'a\\u202eb\nc\\n')
  assert.equal(valueText('\tПривет, κόσμε'), '\\tПривет, κόσμε')
})

/** Returns a seeded generator of numbers below n. $TEST_FIRST_SEED chooses another seed. */
function seeded(t: TestContext): (n: number) => number {
  let state = (Number(process.env.TEST_FIRST_SEED ?? 0) % 0x7ffffffe) + 1
  t.diagnostic(`seed ${state - 1}`)
  return (n) => {
    state = (state * 48271) % 0x7fffffff
    return state % n
  }
}

/** Reduces a text to what a reader can tell from its rendering. Spaces are marked, so they count. */
const look = (text: string) =>
  text
    .replace(/[\p{Default_Ignorable_Code_Point}\r\0]/gu, '')
    .replace(/[\t\u00a0\u2800]/g, ' ')
    .replace(/\n$/, '')
    .replace('\u0430', 'a')
    .normalize()

test('different bytes never look alike', (t) => {
  const random = seeded(t)
  const letters = ['e', 'é', '\u0301', '\u0316', 'ba', 'b\u0430', '가', '\u1100', '\u1161', '\u212b', 'Å', ';', '\u037e']
  const blanks = [' ', '\t', '\n', '\r', '\0', '\u00a0', '\u200b', '\ufe0f', '\u3164', '\u2800', '\ufeff', '\u202e']
  const escapes = ['\\', 'n', 'r', 't', 'xff', 'u200b', '"', '\ufffd']
  const pieces = [...[...letters, ...blanks, ...escapes].map(fromText), Uint8Array.of(0xff), Uint8Array.of(0xc3)]
  const seen = new Map<string, string>()
  for (let i = 0; i < 50_000; i++) {
    const value = join(...Array.from({ length: random(5) }, () => pieces[random(pieces.length)] as Uint8Array))
    assert.deepEqual(keyBytes(keyText(value)), value)
    for (const [form, text] of Object.entries({ key: keyText(value), text: decode(value).text })) {
      if (text === undefined) continue
      const shown = `${form} ${look(text)}`
      assert.equal(seen.get(shown) ?? `${value}`, `${value}`, `two values look like the ${shown}`)
      seen.set(shown, `${value}`)
    }
  }
})

test('different JSON has different fields', () => {
  const values = ['{"a":8080}', '{"a":"8080"}', '{"a":{"b":1}}', '{"a.b":1}', '{"a":[1]}', '{"a[0]":1}', '{"a":{}}', '{"a":"{}"}']
  const shown = values.map((json) => JSON.stringify(decode(fromText(json)).fields))
  assert.equal(new Set(shown).size, values.length)
})

test('permissions become the keys that a user can name', () => {
  const b64 = (text: string) => toBase64(fromText(text))
  const grant = (key: string, end = '') => ({ key: b64(key), range_end: b64(end) })
  const texts = (spans: Span[]) => spans.map((s) => `${keyText(s.start)}…${keyText(s.end)}`)
  const all = [grant('/t/', '/t0'), grant('/t/a', '/t/m'), grant('/t/k'), grant('/u', '\0'), grant('\0', '\0')]
  const plain = readableSpans([...all, { ...grant('/w'), permType: 'WRITE' }], fromText(''))
  assert.deepEqual(texts(plain), ['/t/…/t0', '/t/a…/t/m', '/t/k…/t/k\\x00', '/u…\\x00', '…\\x00'])
  assert.deepEqual(texts(readableSpans(all, fromText('/t/'))), ['…\\x00', 'a…m', 'k…k\\x00', '…\\x00'])
  assert.deepEqual(texts(below(fromText('/t/m'), plain)), ['/t/m…/t/n', '/t/m…/t/n'])
})

const bytes = (n: number, value: Uint8Array) => join(Uint8Array.of((n << 3) | 2, value.length), value)

test('values are decoded', () => {
  const json = decode(fromText('{"a":[1,{"b":"x, {y}"}],"n":12345678901234567890,"e":{}}'))
  assert.equal(json.kind, 'JSON')
  assert.equal(
    json.indented,
    '{\n  "a": [\n    1,\n    {\n      "b": "x, {y}"\n    }\n  ],\n  "n": 12345678901234567890,\n  "e": {}\n}',
  )
  assert.deepEqual(json.fields?.slice(0, 2), [
    { path: 'a[0]', value: '1' },
    { path: 'a[1].b', value: '"x, {y}"' },
  ])
  assert.deepEqual(decode(fromText('{broken')), { kind: 'text', text: '{broken' })
  assert.equal(decode(Uint8Array.of(0xff, 0)).kind, 'binary')

  const type = join(bytes(1, fromText('v1')), bytes(2, fromText('Pod')))
  const label = join(bytes(1, fromText('k8s-app')), bytes(2, fromText('dns')))
  const meta = join(bytes(1, fromText('web')), bytes(8, Uint8Array.of(8, 1)), bytes(11, label))
  const raw = join(bytes(1, meta), bytes(2, bytes(3, fromText('Always'))))
  const pod = decode(join(fromText('k8s\0'), bytes(1, type), bytes(2, raw)))
  assert.equal(pod.kind, 'Pod, v1')
  assert.deepEqual(pod.fields, [
    { path: 'metadata.name', value: '"web"' },
    { path: 'metadata.creationTimestamp', value: '1970-01-01T00:00:01Z' },
    { path: 'metadata.labels.k8s-app', value: '"dns"' },
    { path: '2.3', value: '"Always"' },
  ])
})

test('broken envelopes are no error', () => {
  const good = join(fromText('k8s\0'), bytes(1, bytes(2, fromText('Pod'))), bytes(2, bytes(1, bytes(1, fromText('web')))))
  for (let i = 0; i < good.length; i++) {
    decode(good.subarray(0, i))
    for (const b of [0, 0x7f, 0xff]) {
      const bad = good.slice()
      bad[i] = b
      decode(bad)
    }
  }
})

test('the fields of JSON are as they are stored', () => {
  const { kind, fields } = decode(fromText('{"b":9007199254740993,"2":[1.10,-0,1e400,[],{}],"b":"\\"x\\"","kind":"cat"}'))
  assert.equal(kind, 'JSON')
  assert.equal(
    fields?.map((f) => `${f.path}=${f.value}`).join(' '),
    'b=9007199254740993 2[0]=1.10 2[1]=-0 2[2]=1e400 2[3]=[] 2[4]={} b="\\"x\\"" kind="cat"',
  )
  assert.equal(decode(fromText('['.repeat(5000) + ']'.repeat(5000))).kind, 'text')
})

test('differences', () => {
  const lines = (a: string, b: string) => diffLines(a, b).map((l) => l.sign + l.text)
  assert.deepEqual(lines('a\nb\nc\nd\ne\nf\ng', 'a\nb\nc\nD\ne\nf\ng'), [' b', ' c', '-d', '+D', ' e', ' f'])
  const middle = '\nx'.repeat(20_000)
  assert.deepEqual(lines(`a${middle}\nz`, `A${middle}\nZ`), ['-a', '+A', ' x', ' x', '⋯', ' x', ' x', '-z', '+Z'])
  assert.deepEqual(lines('x\n'.repeat(2000), 'y\n'.repeat(2000)).slice(0, 4), ['-x', '+y', '-x', '+y'])
  assert.deepEqual(
    diffLines('a b c', 'a B c').map((line) => wordsOf(line).flatMap((w) => (w.changed ? w.text : []))),
    [['b'], ['B']],
  )
})

test('only equal bytes are unchanged, and a diff leads from one value to the other', () => {
  let state = 11
  const random = (n: number) => {
    state = (state * 48271) % 0x7fffffff
    return state % n
  }
  const pieces = ['[', ']', '1', ' ', '\n', '\r', '\\', 'r', '\0', ','].map(fromText)
  const value = () => join(...Array.from({ length: random(6) }, () => pieces[random(pieces.length)] as Uint8Array))
  const text = () => Array.from({ length: 1 + random(3) }, () => 'abc'[random(3)]).join('\n')
  for (let i = 0; i < 20_000; i++) {
    const [a, b] = [value(), value()]
    const found = difference(a, b)
    assert.equal(found === undefined, compare(a, b) === 0, `${a} and ${b}`)
    assert.ok(!found || found.lines.some((l) => l.sign === '+' || l.sign === '-'), `${a} and ${b}`)
    for (const line of found?.lines ?? [])
      assert.equal(
        wordsOf(line).reduce((text, w) => text + w.text, ''),
        line.text,
      )
    const [before, after] = [text(), text()]
    const without = (sign: string) => diffLines(before, after)?.filter((l) => l.sign !== sign)
    const rebuilt = ['+', '-'].map((sign) =>
      without(sign)
        ?.map((l) => l.text)
        .join('\n'),
    )
    if (before !== after && before.length < 5 && after.length < 5) assert.deepEqual(rebuilt, [before, after])
  }
})

test('durations and sizes print as in the CLI', () => {
  const durations = [0, 900, 1900, 41_000, 62_000, 259_000, 300_000, 3_600_000, 90_061_000, 259_200_000]
  assert.equal(durations.map(duration).join(' '), '0s 900ms 1s 41s 62s 4m19s 5m 60m 25h 3d')
  assert.deepEqual([0.994, 0.996, 1].map(percent), ['99%', '99%', '100%'])
  assert.deepEqual(['255', '-1'].map(leaseText), ['00000000000000ff', '-000000000000001'])
  assert.deepEqual([0.4, 12.2, 1500].map(latency), ['0.4ms', '12ms', '1.5s'])
  assert.deepEqual([0, 1023, 61_000_000, 2 ** 40].map(size), ['0 B', '1023 B', '58.2 MiB', '1.0 TiB'])
})

/** A heat response with one-minute columns. */
const heatOf = (rows: [string, ...number[]][]) => ({
  rows: rows.map(([key]) => ({ start: toBase64(fromText(key)), what: `${keyText(fromText(key))}…` })),
  columns: rows[0]?.slice(1).map((_, c) => ({ from_unix: String(60 * c), to_unix: String(60 * c + 60) })),
  heat: rows.flatMap(([, ...values]) => values),
})

test('the heat map folds gaps and unknown edges, and keeps totals', () => {
  const got = compact(
    heatOf([
      ['', -1, 0, -1, 0, -1],
      ['a', -1, 8, -1, 8, -1],
      ['a\0', -1, 0, -1, 1, -1],
      ['b', -1, 2, -1, 0, -1],
      ['b\0', -1, 5, -1, 5, -1],
      ['c', -1, 0, -1, 0, -1],
    ]),
  )
  assert.deepEqual(got.heat, [8, -1, 9, 2, -1, 0, 5, -1, 5])
  assert.equal(got.rows?.map((r) => r.what).join(' '), 'a… b… b…')
  assert.equal(got.columns?.[0]?.from_unix, '60')
  assert.equal(compact(heatOf([['', -1]])).rows, undefined)
})

test('keys that end in a zero byte are no gaps', () => {
  const rows = heatOf([
    ['/users/u9', 40],
    ['k1\0', 1],
    ['k2\0', 1],
  ])
  assert.deepEqual(compact(rows).heat, [40, 1, 1])
})

test('the prefixes of the server label the first of their rows', () => {
  const heat = heatOf([
    ['/a/x/k', 4],
    ['/a/z', 1],
    ['/registry/pods/web/a', 1],
  ])
  heat.rows[2] = { start: toBase64(fromText('/registry/pods/web/a')), what: 'Pods web/a' }
  const busiest = ['/a/x/', '/a/', '/registry/pods/web/', ''].map((p) => ({ prefix: toBase64(fromText(p)) }))
  assert.deepEqual(
    groups(heat, busiest).map((g) => [g.label, g.row, g.rest]),
    [
      ['/a/x/', 0, false],
      ['/a/', 1, true],
      ['Pods web', 2, false],
      ['other keys', -1, false],
    ],
  )
})

test('a busy prefix inside a row labels that row', () => {
  const heat = heatOf([
    ['', 9],
    ['/z/', 1],
  ])
  assert.equal(groups(heat, [{ prefix: toBase64(fromText('/hot/')) }])[0]?.row, 0)
})

test('a selection is found again among other rows', () => {
  const rowsAt = (keys: string) => heatOf([...keys].map((key): [string, number] => [key, 1]))
  const spot = spotAt(rowsAt('aeh'), { row: 1, column: 0 })
  assert.ok(spot)
  assert.deepEqual(areaOf(rowsAt('abdfhk'), spot), { from: { row: 2, column: 0 }, to: { row: 3, column: 0 } })
})

test('the verdict is green only if nothing needs attention', () => {
  const healthy = { verdict: 'All is well.' }
  assert.deepEqual(verdict(healthy, false), { tone: 'good', text: 'All is well.' })
  for (const got of [
    verdict({ ...healthy, warnings: [{ text: 'disk nearly full: n1 86%' }] }, false),
    verdict(healthy, true),
    verdict({ ...healthy, alarms: ['NOSPACE on n1'] }, false),
    verdict({ ...healthy, errors: ['waiting for node reports'] }, false),
  ])
    assert.ok(got.tone === 'warn' && !got.text.includes('All is well'), got.text)
})

test('samples start from the history, mark gaps, and expire', () => {
  const data = { leader: '1', rates: { writes: 3 }, history: [{ age_ms: '5000', rates: { writes: 1 } }] }
  const writes = (all: Sample[]) => all.map((s) => s.rates?.writes)
  let all = record(record([], data, 1e6), data, 1e6 + 2000)
  assert.deepEqual(writes(all), [1, 3, 3])
  all = record(record(all, {}, 1e6 + 4000), data, 1e6 + 60_000)
  assert.deepEqual(writes(all), [1, 3, 3, undefined, undefined, 1, 3])
  assert.deepEqual(writes(record(all, data, 2e6)), [1, 3])
})

test('CPU usage is that since the last reading, unless the node has restarted', () => {
  const earlier = { uptime_ms: '10000', cpu_ms: '1000' }
  assert.equal(cpuUsed(earlier, undefined), 0.1)
  assert.equal(cpuUsed({ uptime_ms: '12000', cpu_ms: '4000' }, earlier), 1.5)
  assert.equal(cpuUsed({ uptime_ms: '1000', cpu_ms: '500' }, earlier), 0.5)
})

test('the loss of a zone is tolerated only if no zone is fatal', () => {
  assert.equal(domainText({ label: 'zone', tolerated: ['a', 'b'] }), 'or any one zone')
  assert.equal(domainText({ label: 'zone', tolerated: ['a'], fatal: ['b'] }), 'not zone b')
  assert.equal(domainText({ label: 'rack', fatal: ['a', 'b'] }), 'no rack')
})

test('a rule is green only if it is met in full', () => {
  const states = ['met', '1 range pending', '1 range under-replicated'].map((state) => ({ state }))
  assert.deepEqual([...states, { unmet: 'no nodes' }].map(ruleTone), ['good', 'warn', 'warn', 'bad'])
})

test('bounds read as on the command line', () => {
  const [system, user] = [Uint8Array.of(1), Uint8Array.of(2)]
  assert.equal(boundText(user), '""')
  assert.equal(boundText(fromText('\x02/mi'), user), '"/mi"')
  assert.equal(boundText(Uint8Array.of(3), user), 'max')
  assert.equal(boundText(system), 'lease:min')
  assert.equal(boundText(user, system), 'lease:max')
  assert.equal(boundText(Uint8Array.of(1, 108, 0xc0, 0, 0, 0, 0, 0, 0, 0), system), 'lease:4000000000000000')
  assert.equal(boundText(Uint8Array.of(1, 108, 0x7f, 255, 255, 255, 255, 255, 255, 255)), 'lease:-000000000000001')
})

test('abbreviated spans are spelled out', () => {
  for (const [label, start, end, want] of [
    ['/ green0…red/', '/green0', '/red/', '"/green0" to "/red/"'],
    ['…m', '', 'm', '"" to "m"'],
    ['m…', 'm', '\0', '"m" to max'],
    ['m~m…', 'm'.repeat(65), '', `"${'m'.repeat(64)}…" to max`],
    ['/red/', '/red/', '/red0', '/red/'],
    ['a…b', 'a…b', '', 'a…b'],
    ['Pods a…k', '/registry/pods/a', '/registry/pods/k', 'Pods a…k'],
  ] as const)
    assert.equal(spanText(label, fromText(start), fromText(end)), want)
})

test('a tenant is ok only if all of its quotas are known to have room', () => {
  const limits = { keys: '10', leases: '2', writes: '100' }
  const cases: [TenantStatus, string, string[]?][] = [
    [{ keys: '7' }, 'ok'],
    [{ keys: '8' }, 'keys at 80%'],
    [{ keys: '8', load: { writes: 95 } }, 'writes at 95%'],
    [{ full: 1 }, 'full: no new keys'],
    [{ full: 2 }, 'full: only deletes'],
    [{ leases: '2' }, 'full: no new leases'],
    [{ load: { rejected: 1 } }, 'requests rejected'],
    [{ adoptions: [{ error: 'unreachable' }] }, 'adoption failing'],
    [{ unavailable_ranges: ['4'], full: 1 }, 'unavailable'],
    [{ ranges_unknown: true }, 'unknown'],
    [{ users: [] }, 'no users'],
    [{ tenant: { deleting: true }, users: [] }, 'deleting'],
    [{ measured: false, limits: {} }, 'ok'],
    [{ measured: false }, 'unknown'],
    [{ leases: '-1' }, 'unknown'],
    [{}, 'unknown', ['failed to read the load: timed out']],
  ]
  for (const [status, want, errors = []] of cases) {
    const all = tenantsOf({ tenants: [{ users: ['u'], measured: true, limits, ...status }], errors })
    assert.deepEqual(
      all.map((t) => stateOf(t).text),
      [want],
    )
  }
})

test('tenants are sorted and filtered', () => {
  const all = tenantsOf({
    tenants: [
      { label: 't10', users: ['Ops'], leases: '3' },
      { label: 't11', users: ['b'], full: 1 },
      { label: 't2', users: ['c'] },
    ],
  })
  const labels = (list: typeof all) => list.map((t) => t.label).join(' ')
  assert.equal(labels(select(all, '', 'name')), 't2 t10 t11')
  assert.equal(labels(select(all, '', 'state')), 't11 t2 t10')
  assert.equal(labels(select(all, '', 'leases')), 't10 t2 t11')
  assert.equal(labels(select(all, ' ops', 'name')), 't10')
})
