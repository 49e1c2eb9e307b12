// Which keys were busy, and when.

import { useState } from 'preact/hooks'
import { admin } from '../api'
import { fromBase64, keyBytes, keyText, toBase64 } from '../bytes'
import { nodeName, overview, usePoll } from '../data'
import { members } from '../health'
import { HeatMap, Scale } from '../heatmap'
import { type Area, areaOf, bound, compact, type Group, groups, type Spot, spotAt } from '../heatrows'
import { AsOf, Exact, Key, KeysLink, KeyText, Lacks, Link, Missing, Table, Tabs } from '../parts'
import { change, href, route } from '../route'
import { num, percent, rate, size, time } from '../text'
import type { HeatResponse as Data, HeatKind, HeatRow } from '../types'

const kinds: Record<string, HeatKind> = { writes: 'HEAT_WRITES', reads: 'HEAT_READS', bytes: 'HEAT_BYTES', events: 'HEAT_EVENTS' }
const spans: Record<string, number> = { '2h': 7200, '24h': 86_400, '14d': 14 * 86_400 }

/** The most prefixes that are named beside the map, and in the table below it. */
const labelsMax = 24
const busiestListed = 5
/** The share of the load that a prefix needs for a label. */
const labeledShare = 0.01

interface HeatView {
  table: Data
  labels: Group[]
  busiest: Group[]
}

async function readHeat(params: Record<string, string>, signal: AbortSignal): Promise<HeatView> {
  const { kind = 'writes', span = '2h', from, to, key = '', end = '', node, as } = params
  const now = Math.floor(Date.now() / 1000)
  const keys =
    key || end ? { key: key ? toBase64(keyBytes(key)) : 'AA==', range_end: end ? toBase64(keyBytes(end)) : 'AA==' } : {}
  const scope = { kind: kinds[kind], from_unix: from ?? String(now - (spans[span] ?? 7200)), node: node || undefined, ...keys }
  // Columns are aligned to the minute, so two hours touch 121 of them.
  const mapShape = { columns: innerWidth > 2000 ? 256 : innerWidth > 700 ? 121 : 61, rows: innerWidth > 700 ? 120 : 60 }
  const shape = as === 'table' ? { columns: 8, rows: 60 } : mapShape
  const table = compact(await admin<Data>('heat', { ...scope, to_unix: to ?? String(now), ...shape }, signal))
  if (as === 'table' || !table.rows) return { table, labels: [], busiest: [] }
  // The rows of the map are too coarse to infer prefixes from, so this asks what `pontoon top prefixes` does.
  // A prefix includes the load of those below it that are not listed, so each length of list needs its own request.
  const top = async (limit: number) => {
    const { prefixes = [] } = await admin<Data>('heat', { ...scope, to_unix: to, prefixes: limit }, signal)
    return groups(table, prefixes)
  }
  const labels = (await top(labelsMax)).filter((group) => group.share >= labeledShare)
  return { table, labels, busiest: await top(busiestListed) }
}

export function Heat() {
  const { params } = route.value
  const { kind = 'writes', span = '2h', from, to, key = '', end = '', node = '', as, scale } = params
  const table = as === 'table'
  const view = `heat ${[kind, span, from, to, key, end, node, table]}`
  const polled = usePoll(view, (s) => readHeat(params, s), to ? 0 : 30_000)
  const data = polled.data?.table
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
          {members(overview.value.data ?? {}).map((n) => (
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
        <Explorer
          key={view}
          data={data}
          labels={polled.data?.labels ?? []}
          busiest={polled.data?.busiest ?? []}
          top={top}
          amount={amount}
          zoom={zoom}
          out={whole}
          back={() => zoomed && history.back()}
        />
      )}
      {data && table && <Numbers data={data} amount={amount} />}
    </>
  )
}

/** The map, and what is selected in it. The pointer only previews cells, and only while none is selected. */
function Explorer(p: {
  data: Data
  labels: Group[]
  busiest: Group[]
  top: number
  amount: (n: number) => string
  zoom: (area: Area) => void
  out: () => void
  back: () => void
}) {
  const { kind = 'writes', scale } = route.value.params
  const [selected, setSelected] = useState<Spot | undefined>(undefined)
  const [hovered, setHovered] = useState<Spot | undefined>(undefined)
  const spot = selected ?? hovered
  const clear = () => setSelected(undefined)
  return (
    <>
      <HeatMap
        heat={p.data}
        groups={p.labels}
        top={p.top}
        log={scale !== 'linear'}
        marked={spot && areaOf(p.data, spot)}
        hover={(cell) => setHovered(cell && !selected ? spotAt(p.data, cell) : undefined)}
        select={(cell) => setSelected(spotAt(p.data, cell))}
        zoom={p.zoom}
        out={p.out}
        back={selected ? clear : p.back}
      />
      <div class="below">
        <div class="readout" aria-live="polite">
          {spot && <Readout spot={spot} amount={p.amount} kind={kind} />}
          {selected ? (
            <Leads row={selected.row} clear={clear} />
          ) : (
            <p class="soft">Click a cell or use the arrow keys to select it. Drag to zoom.</p>
          )}
        </div>
        <Busiest all={p.busiest} amount={p.amount} />
      </div>
    </>
  )
}

function Start({ of }: { of: string | undefined }) {
  const { key, after } = bound(of)
  return (
    <>
      {after && 'after '}
      <Key of={key} />
    </>
  )
}

function Busiest({ all, amount }: { all: Group[]; amount: (n: number) => string }) {
  return (
    <Table
      name="Busiest prefixes"
      rows={all}
      id={(g) => g.prefix}
      empty="No prefix has been recorded for this time window."
      columns={[
        {
          head: 'Busiest prefixes',
          cell: (g) => (
            <Link to="keys" params={{ prefix: g.prefix }}>
              <KeyText text={g.prefix || g.label} />
              {g.rest && ' (other keys)'}
            </Link>
          ),
        },
        { head: 'Average', cell: (g) => amount(g.perSecond), kind: 'num' },
        { head: 'Share', cell: (g) => percent(g.share), kind: 'num' },
      ]}
    />
  )
}

/** The load, time and keys of a cell. */
function Readout({ spot, amount, kind }: { spot: Spot; amount: (n: number) => string; kind: string }) {
  const { row, end, column, value, total } = spot
  return (
    <>
      <p>
        <b>{value < 0 ? 'unknown' : amount(value)}</b> {kind}
        {value > 0 && `, ${percent(value / total)} of total`} · {time(num(column.from_unix) * 1000, false)} –{' '}
        {time(num(column.to_unix) * 1000, false)}
        {num(column.revision) > 0 && <span class="soft"> · revision {column.revision}</span>}
      </p>
      <p>
        {row.what && (
          <>
            <Exact text={row.what} />:{' '}
          </>
        )}
        <Start of={row.start} />{' '}
        {end && (
          <>
            {bound(end).after ? 'through' : 'to'} <Key of={bound(end).key} />
          </>
        )}
      </p>
    </>
  )
}

/** Where to go from the selected row. */
function Leads({ row, clear }: { row: HeatRow; clear: () => void }) {
  const start = keyText(fromBase64(row.start))
  const range = num(row.range_id) > 0 ? { search: row.range_id, range: row.range_id } : undefined
  return (
    <p class="links">
      {range && (
        <Link to="ranges" params={range}>
          range {row.range_id}
        </Link>
      )}
      <KeysLink prefix={start.slice(0, start.lastIndexOf('/') + 1)} />
      {range && start && (
        <Link to="ranges" params={{ ...range, do: 'split', at: start }}>
          split here
        </Link>
      )}
      <button type="button" class="link" onClick={clear}>
        clear selection
      </button>
    </p>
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
