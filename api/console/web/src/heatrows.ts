// Prepares a heat response for display: no empty rows, labels for the busiest prefixes, and a selection.

import { type Bytes, compare, fromBase64, keyText, startsWith } from './bytes'
import { num } from './text'
import type { HeatColumn, HeatPrefix, HeatResponse, HeatRow } from './types'

/** The server isolates a key by starting the next row at its successor: the key and a zero byte. */
export function bound(start: string | undefined): { key: Bytes; after: boolean } {
  const key = fromBase64(start)
  return key.at(-1) === 0 ? { key: key.subarray(0, -1), after: key.length > 1 } : { key, after: false }
}

const sum = (values: number[]) => values.reduce((a, b) => a + Math.max(0, b), 0)

/** Reports whether a row starts right after the only key of the row above. Keys may end in a zero byte themselves. */
function followsKey(row: HeatRow, above: HeatRow): boolean {
  const { key, after } = bound(row.start)
  return after && compare(key, fromBase64(above.start)) === 0
}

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
    const gap = above ? sum(values) === 0 || (followsKey(row, above.row) && sum(values) < sum(above.values) / 4) : false
    if (above && gap) above.values = above.values.map((v, c) => (v < 0 ? v : v + Math.max(0, values[c] ?? 0)))
    else out.push({ row: { ...row, what: row.what?.replace(/\\x00(?= ?…|$)/g, '') }, values })
  }
  if (out.length > 1 && sum(out[0]?.values ?? []) === 0) out.shift()
  return { ...data, rows: out.map((o) => o.row), columns: columns.slice(first, end), heat: out.flatMap((o) => o.values) }
}

/** One of the busiest prefixes, which the server finds as for `pontoon top prefixes`. */
export interface Group {
  prefix: string
  label: string
  /** The first row of the map with its keys, or -1. */
  row: number
  perSecond: number
  share: number
  /** Longer prefixes have their own groups, and this one has only the remaining keys. */
  rest: boolean
}

export function groups({ rows = [] }: HeatResponse, busiest: HeatPrefix[]): Group[] {
  const prefixes = busiest.map((p) => fromBase64(p.prefix))
  const longestFirst = prefixes.toSorted((a, b) => b.length - a.length)
  const prefixOfRow = rows.map((row) => longestFirst.find((p) => startsWith(fromBase64(row.start), p)))
  return prefixes.map((key, i) => {
    const prefix = keyText(key)
    const own = prefixOfRow.indexOf(key)
    // A busy prefix with few keys may lie inside a row that begins before it.
    const row = own >= 0 || key.length === 0 ? own : rows.findLastIndex((r) => compare(fromBase64(r.start), key) <= 0)
    return {
      prefix,
      label: labelOf(prefix, rows[own]?.what),
      row,
      perSecond: num(busiest[i]?.per_second),
      share: num(busiest[i]?.share),
      rest: key.length > 0 && prefixes.some((other) => other !== key && startsWith(other, key)),
    }
  })
}

/** Kubernetes prefixes are named by resource and namespace, as the server names the row. */
function labelOf(prefix: string, what = ''): string {
  const [resource = '', namespace = ''] = what.split(/[ /]/, 2)
  if (!/^\/registry\/[^/]+\//.test(prefix) || !resource) return prefix || 'other keys'
  return namespace && prefix.endsWith(`/${namespace}/`) ? `${resource} ${namespace}` : resource
}

export interface Cell {
  row: number
  column: number
}

/** Rows and columns, both ends included. */
export interface Area {
  from: Cell
  to: Cell
}

/** The keys, time and load of a cell. Unlike its position, these stay valid when newer data has other rows. */
export interface Spot {
  row: HeatRow
  /** The start of the next row, if there is one. */
  end: string | undefined
  column: HeatColumn
  /** Below 0: unknown. */
  value: number
  /** Of all rows in the column. */
  total: number
}

export function spotAt({ rows = [], columns = [], heat = [] }: HeatResponse, cell: Cell): Spot | undefined {
  const [row, column] = [rows[cell.row], columns[cell.column]]
  if (!row || !column) return undefined
  const values = rows.map((_, r) => heat[r * columns.length + cell.column] ?? -1)
  return { row, end: rows[cell.row + 1]?.start, column, value: values[cell.row] ?? -1, total: sum(values) }
}

/** The cells that now cover the keys and the time of a spot, unless that time has left the map. */
export function areaOf({ rows = [], columns = [] }: HeatResponse, spot: Spot): Area | undefined {
  const column = columns.findLastIndex((c) => num(c.from_unix) <= num(spot.column.from_unix))
  if (column < 0) return undefined
  const order = (row: HeatRow, key: string | undefined) => compare(fromBase64(row.start), fromBase64(key))
  const first = rows.findLastIndex((row) => order(row, spot.row.start) <= 0)
  const last = rows.findLastIndex((row) => spot.end === undefined || order(row, spot.end) < 0)
  return { from: { row: Math.max(0, first), column }, to: { row: Math.max(0, last), column } }
}
