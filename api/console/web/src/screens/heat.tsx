// Which keys were busy, and when.

import { useState } from 'preact/hooks'
import { admin } from '../api'
import { fromBase64, keyBytes, keyText, toBase64 } from '../bytes'
import { nodeName, overview, usePoll } from '../data'
import { type Area, type Cell, HeatMap, Scale } from '../heatmap'
import { bound, compact, groups } from '../heatrows'
import { AsOf, Key, Lacks, Link, Missing, Table, Tabs } from '../parts'
import { change, href, route } from '../route'
import { num, percent, rate, size, time } from '../text'
import type { HeatResponse as Data, HeatKind } from '../types'

const kinds: Record<string, HeatKind> = { writes: 'HEAT_WRITES', reads: 'HEAT_READS', bytes: 'HEAT_BYTES', events: 'HEAT_EVENTS' }
const spans: Record<string, number> = { '2h': 7200, '24h': 86_400, '14d': 14 * 86_400 }

export function Heat() {
  const { kind = 'writes', span = '2h', from, to, key = '', end = '', node = '', as, scale } = route.value.params
  const table = as === 'table'
  const polled = usePoll(
    `heat ${[kind, span, from, to, key, end, node, table]}`,
    (s) => {
      const now = Math.floor(Date.now() / 1000)
      const last = to ?? String(now)
      const keys =
        key || end ? { key: key ? toBase64(keyBytes(key)) : 'AA==', range_end: end ? toBase64(keyBytes(end)) : 'AA==' } : {}
      // Columns are aligned to the minute, so two hours touch 121 of them.
      const shape = table
        ? { columns: 8, rows: 60 }
        : { columns: innerWidth > 2000 ? 256 : innerWidth > 700 ? 121 : 61, rows: innerWidth > 700 ? 120 : 60 }
      return admin<Data>(
        'heat',
        {
          kind: kinds[kind],
          from_unix: from ?? String(now - (spans[span] ?? 7200)),
          to_unix: last,
          node: node || undefined,
          ...keys,
          ...shape,
        },
        s,
      ).then(compact)
    },
    to ? 0 : 30_000,
  )
  const [cell, setCell] = useState<Cell | undefined>(undefined)
  const data = polled.data
  const top = Math.max(0, ...(data?.heat ?? []))
  const amount = (n: number) => (kind === 'bytes' ? `${size(n)}/s` : `${rate(n)}/s`)
  const tabs = (name: string, ids: string[], now: string, to: (id: string) => Record<string, string | undefined>) => (
    <Tabs
      name={name}
      now={now}
      tabs={ids.map((id) => ({ id, text: id, to: href('heat', { ...route.value.params, ...to(id) }) }))}
    />
  )
  const zoom = (a: Area) => {
    const columns = data?.columns ?? []
    const start = (row: number) => keyText(fromBase64(data?.rows?.[row]?.start))
    setCell(undefined)
    change({
      from: columns[a.from.column]?.from_unix,
      to: columns[a.to.column]?.to_unix ?? columns[a.to.column + 1]?.from_unix,
      key: a.from.row > 0 ? start(a.from.row) : key,
      end: a.to.row + 1 < num(data?.rows?.length) ? start(a.to.row + 1) : end,
    })
  }
  const zoomed = !!(from || to || key || end)
  const whole = () => zoomed && change({ from: undefined, to: undefined, key: undefined, end: undefined })
  return (
    <>
      <h1 class="unseen">Heat</h1>
      <div class="bar">
        {tabs('Metric', Object.keys(kinds), kind, (id) => ({ kind: id }))}
        {tabs('Time window', Object.keys(spans), from ? '' : span, (id) => ({ span: id, from: undefined, to: undefined }))}
        <select aria-label="Node" value={node} onChange={(e) => change({ node: e.currentTarget.value })}>
          <option value="">all nodes</option>
          {overview.value.data?.nodes?.map((n) => (
            <option key={n.standing.node.id} value={n.standing.node.id}>
              {nodeName(n.standing.node.id)}
            </option>
          ))}
        </select>
        <span class="legend">
          0 <Scale log={scale !== 'linear'} /> {amount(top)}
          {tabs('Scale', ['log', 'linear'], scale ?? 'log', (id) => ({ scale: id === 'log' ? undefined : id }))}
        </span>
        {tabs('View', ['map', 'table'], as ?? 'map', (id) => ({ as: id === 'map' ? undefined : id }))}
      </div>
      <AsOf of={polled}>
        {zoomed && (
          <button type="button" class="link" onClick={whole}>
            Reset zoom
          </button>
        )}
      </AsOf>
      <Missing of={polled} />
      <Lacks lines={data?.errors} />
      {data && !table && !data.rows?.length && (
        <p class="soft">No data for this time window. Nodes record activity once a minute.</p>
      )}
      {data && !table && !!data.rows?.length && (
        <>
          <HeatMap
            heat={data}
            top={top}
            log={scale !== 'linear'}
            cell={cell}
            choose={setCell}
            zoom={zoom}
            out={whole}
            back={() => zoomed && history.back()}
          />
          <div class="below">
            <Readout data={data} cell={cell} amount={amount} kind={kind} />
            <Busiest data={data} amount={amount} />
          </div>
        </>
      )}
      {data && table && <Numbers data={data} amount={amount} />}
    </>
  )
}

const columnEnd = (data: Data, c: number) => num(data.columns?.[c]?.to_unix ?? data.columns?.[c + 1]?.from_unix) * 1000

function Start({ of }: { of: string | undefined }) {
  const { key, after } = bound(of)
  return (
    <>
      {after && 'after '}
      <Key of={key} />
    </>
  )
}

function Busiest({ data, amount }: { data: Data; amount: (n: number) => string }) {
  const all = groups(data)
  const total = all.reduce((sum, g) => sum + g.perSecond, 0)
  return (
    <Table
      name="Busiest prefixes"
      rows={all.slice(0, 5)}
      id={(g) => g.prefix}
      empty="No activity in this time window."
      columns={[
        {
          head: 'Busiest prefixes',
          cell: (g) => (
            <Link to="keys" params={{ prefix: g.prefix }} class="key">
              <bdi>{g.prefix || g.label}</bdi>
              {g.rest && ' (other keys)'}
            </Link>
          ),
        },
        { head: 'Average', cell: (g) => amount(g.perSecond), kind: 'num' },
        { head: 'Share', cell: (g) => percent(g.perSecond / total), kind: 'num' },
      ]}
    />
  )
}

/** What the chosen cell is. */
function Readout({
  data,
  cell,
  amount,
  kind,
}: {
  data: Data
  cell: Cell | undefined
  amount: (n: number) => string
  kind: string
}) {
  const row = cell && data.rows?.[cell.row]
  const column = cell && data.columns?.[cell.column]
  if (!cell || !row || !column) return <p class="readout soft">Hover over the map or use the arrow keys. Drag to zoom.</p>
  const width = num(data.columns?.length)
  const value = data.heat?.[cell.row * width + cell.column] ?? -1
  const all = (data.rows ?? []).reduce((sum, _, r) => sum + Math.max(0, data.heat?.[r * width + cell.column] ?? 0), 0)
  const start = keyText(fromBase64(row.start))
  const next = data.rows?.[cell.row + 1]?.start
  return (
    <div class="readout" aria-live="polite">
      <p>
        <b>{value < 0 ? 'unknown' : amount(value)}</b> {kind}
        {value > 0 && all > 0 && `, ${percent(value / all)} of total`} · {time(num(column.from_unix) * 1000, false)} –{' '}
        {time(columnEnd(data, cell.column), false)}
        {num(column.revision) > 0 && <span class="soft"> · revision {column.revision}</span>}
      </p>
      <p>
        {row.what && <>{row.what}: </>}
        <Start of={row.start} />{' '}
        {next && (
          <>
            {bound(next).after ? 'through' : 'to'} <Key of={bound(next).key} />
          </>
        )}
      </p>
      <p class="links">
        {num(row.range_id) > 0 && (
          <Link to="ranges" params={{ search: row.range_id, range: row.range_id }}>
            range {row.range_id}
          </Link>
        )}
        <Link to="keys" params={{ prefix: start.slice(0, start.lastIndexOf('/') + 1) }}>
          keys
        </Link>
        {num(row.range_id) > 0 && start && (
          <Link to="ranges" params={{ search: row.range_id, range: row.range_id, do: 'split', at: start }}>
            split here
          </Link>
        )}
      </p>
    </div>
  )
}

/** The same numbers, for screen readers and to copy. */
function Numbers({ data, amount }: { data: Data; amount: (n: number) => string }) {
  const columns = data.columns ?? []
  return (
    <Table
      name="Heat"
      rows={(data.rows ?? []).map((row, r) => ({ row, r }))}
      id={({ r }) => String(r)}
      empty="No data for this time window. Nodes record activity once a minute."
      columns={[
        { head: 'Keys', cell: ({ row }) => row.what || <Start of={row.start} />, kind: 'wide' },
        { head: 'From', cell: ({ row }) => <Start of={row.start} />, kind: 'key' },
        ...columns.map((c, i) => ({
          head: time(num(c.from_unix) * 1000, false),
          kind: 'num' as const,
          cell: ({ r }: { r: number }) => {
            const value = data.heat?.[r * columns.length + i] ?? -1
            return value < 0 ? 'unknown' : amount(value)
          },
        })),
      ]}
    />
  )
}
