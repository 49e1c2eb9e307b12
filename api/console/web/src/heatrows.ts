// Prepares a heat response for display: no empty rows, and a prefix for each row.

import { type Bytes, compare, fromBase64, keyText, prefixEnd } from './bytes'
import { num } from './text'
import type { HeatResponse, HeatRow } from './types'

/** The server isolates a key by starting the next row at its successor: the key and a zero byte. */
export function bound(start: string | undefined): { key: Bytes; after: boolean } {
  const key = fromBase64(start)
  return key.at(-1) === 0 ? { key: key.subarray(0, -1), after: key.length > 1 } : { key, after: false }
}

const sum = (values: number[]) => values.reduce((a, b) => a + Math.max(0, b), 0)

/**
 * Folds the gaps between keys into the row above, and drops the columns without data at both ends. Totals are
 * preserved. A gap can have a little heat, because the server spreads a coarse bucket over all rows it covers.
 */
export function compact(data: HeatResponse): HeatResponse {
  const { rows = [], columns = [], heat = [] } = data
  const known = columns.map((_, c) => rows.some((_, r) => (heat[r * columns.length + c] ?? -1) >= 0))
  const [first, end] = [known.indexOf(true), known.lastIndexOf(true) + 1]
  if (first < 0) return { errors: data.errors }
  const out: { row: HeatRow; values: number[] }[] = []
  for (const [r, row] of rows.entries()) {
    const values = heat.slice(r * columns.length + first, r * columns.length + end)
    const above = out.at(-1)
    const gap = above ? sum(values) === 0 || (bound(row.start).after && sum(values) < sum(above.values) / 4) : false
    if (above && gap) above.values = above.values.map((v, c) => (v < 0 ? v : v + Math.max(0, values[c] ?? 0)))
    else out.push({ row: { ...row, what: row.what?.replace(/\\x00(?= ?…|$)/g, '') }, values })
  }
  if (out.length > 1 && sum(out[0]?.values ?? []) === 0) out.shift()
  return { ...data, rows: out.map((o) => o.row), columns: columns.slice(first, end), heat: out.flatMap((o) => o.values) }
}

/** The rows whose keys share a prefix. `row` is the first of them. */
export interface Group {
  prefix: string
  label: string
  row: number
  perSecond: number
  /** Longer prefixes have their own groups, and this one has only the remaining keys. */
  rest?: boolean
}

/** The prefixes of a key, shortest first. They end at a separator or, in a key without any, before a number. */
function prefixes(key: Bytes): Bytes[] {
  const text = String.fromCharCode(...key.subarray(0, 256))
  const ends = text.includes('/') ? /\/+/g : /[:|._-]/.test(text) ? /[:|._-]+/g : /^[A-Za-z]+(?=\d)/g
  return [...text.matchAll(ends)].map((m) => key.subarray(0, m.index + m[0].length))
}

const groupsMax = 24

/** Groups the rows by the longest prefixes that give a readable number of groups, the busiest first. */
export function groups({ rows = [], columns = [], heat = [] }: HeatResponse): Group[] {
  const seconds = columns.map((c, i) => ((heat[i] ?? -1) < 0 ? 0 : num(c.to_unix) - num(c.from_unix)))
  const all = rows.map((row, r) => {
    const { key, after } = bound(row.start)
    const next = bound(rows[r + 1]?.start)
    // A row that starts after a key may have no key with that key's prefix. If it ends with a key, that one tells.
    let own =
      after && next.after ? prefixes(next.key) : prefixes(key).filter((p) => !after || compare(next.key, prefixEnd(p)) <= 0)
    // Binary keys have no separators, so the server infers their prefix from the heat.
    const inferred = fromBase64(row.prefix)
    if (inferred.some((b) => b < 32 || b > 126)) own = [...own.filter((p) => p.length < inferred.length), inferred]
    const total = sum(seconds.map((s, c) => s * (heat[r * columns.length + c] ?? 0)))
    return { own: (own.length || after ? own : [key]).map(keyText), perSecond: total / Math.max(1, sum(seconds)) }
  })
  const at = (depth: number) => all.map(({ own }) => own[Math.min(depth, own.length) - 1] ?? '')
  let depth = Math.max(1, ...all.map((a) => a.own.length))
  while (depth > 1 && new Set(at(depth)).size > groupsMax) depth--
  const out = new Map<string, Group>()
  for (const [row, prefix] of at(depth).entries()) {
    const group = out.get(prefix) ?? { prefix, label: labelOf(prefix, rows[row]?.what), row, perSecond: 0 }
    group.perSecond += all[row]?.perSecond ?? 0
    out.set(prefix, group)
  }
  const busy = [...out.values()].filter((g) => g.perSecond > 0).sort((a, b) => b.perSecond - a.perSecond)
  for (const g of busy) g.rest = g.prefix !== '' && busy.some((other) => other !== g && other.prefix.startsWith(g.prefix))
  return busy
}

/** Kubernetes prefixes are named by resource and namespace, as the server names the row. */
function labelOf(prefix: string, what = ''): string {
  const [resource = '', namespace = ''] = what.split(/[ /]/, 2)
  if (!/^\/registry\/[^/]+\//.test(prefix) || !resource) return prefix || 'other keys'
  return namespace && prefix.endsWith(`/${namespace}/`) ? `${resource} ${namespace}` : resource
}
