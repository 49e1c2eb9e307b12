// The ranges of the cluster, from placement's memory, and what can be done with one.

import { useState } from 'preact/hooks'
import { admin } from '../api'
import { addressed, fromBase64, keyBytes, keyText, spanText, toBase64 } from '../bytes'
import { Change, type Proposal } from '../change'
import { isViewer, nodeName, nodeOf, overview, usePoll } from '../data'
import { rangeTone } from '../health'
import { Acts, AsOf, Bound, type Column, Key, KeysLink, Lacks, Link, Missing, SortBy, Table } from '../parts'
import { change, href, route } from '../route'
import { count, plural, rate, size } from '../text'
import type {
  RangesResponse as Data,
  Descriptor,
  RangeChangeResponse as RangeChange,
  RangeRow,
  RangeShowResponse,
} from '../types'
import { Why } from './plan'

const orders = ['key', 'load', 'size', 'problems'] as const
const pageSize = 100

export function Ranges() {
  const { order = 'key', search = '', after, range } = route.value.params
  const body = { order: order.toUpperCase(), search, after, limit: pageSize }
  const ranges = usePoll(`ranges ${JSON.stringify(body)}`, (s) => admin<Data>('ranges', body, s), 5000)
  const data = ranges.data
  const open = (id: string | undefined) => change({ range: id, do: undefined, at: undefined }, true)
  return (
    <>
      <h1>Ranges</h1>
      <div class="bar">
        <SortBy now={order} orders={orders} to={(order) => href('ranges', { order, search })} />
        <Filter search={search} />
      </div>
      <AsOf of={ranges}>
        {data && (
          <span>
            {plural(data.total ?? data.ranges?.length ?? 0, 'range')}
            {search && ` matching “${search}”`}
          </span>
        )}
      </AsOf>
      <Missing of={ranges} />
      {data && (
        <Table<RangeRow>
          name="Ranges"
          rows={data.ranges ?? []}
          id={(r) => r.range.id}
          empty={order === 'problems' ? 'No range has a problem.' : 'No range matches.'}
          tone={rangeTone}
          columns={[
            {
              head: 'ID',
              kind: 'num',
              cell: (r) => (
                <button
                  type="button"
                  class="link"
                  aria-expanded={range === r.range.id}
                  onClick={() => open(range === r.range.id ? undefined : r.range.id)}
                >
                  {r.range.id}
                </button>
              ),
            },
            ...rangeColumns(),
          ]}
          detail={(r) => range === r.range.id && <Detail row={r} reload={ranges.reload} />}
        />
      )}
      <nav class="pages" aria-label="Pages">
        {after && <a href={href('ranges', { order, search })}>first page</a>}
        {data?.next && <a href={href('ranges', { order, search, after: data.next })}>next {pageSize}</a>}
      </nav>
    </>
  )
}

/** The columns after the ID. */
export function rangeColumns(): Column<RangeRow>[] {
  const load = (r: RangeRow, n: number | undefined) => (r.leader ? rate(n) : '–') // only a leader reports load
  const start: Column<RangeRow> = { head: 'Start key', cell: (r) => <Bound of={r.range.start} />, kind: 'key' }
  return [
    { head: 'Keys', cell: (r) => <What of={r} /> },
    ...(isViewer() ? [] : [start]),
    { head: 'Size', cell: (r) => size(r.bytes), kind: 'num' },
    { head: 'Writes/s', cell: (r) => load(r, r.writes), kind: 'num' },
    { head: 'Reads/s', cell: (r) => load(r, r.reads), kind: 'num' },
    { head: 'Cost/s', cell: (r) => load(r, r.cost), kind: 'num' },
    { head: 'Leader', cell: (r) => nodeName(r.leader) },
    { head: 'Replicas', cell: (r) => <Replicas of={r.range} /> },
  ]
}

function Filter({ search }: { search: string }) {
  return (
    <form
      onSubmit={(e) => {
        e.preventDefault()
        change({ search: String(new FormData(e.currentTarget).get('search')), after: undefined, range: undefined })
      }}
    >
      <input
        key={search}
        name="search"
        type="search"
        defaultValue={search}
        placeholder={isViewer() ? 'ID or node' : 'ID, key or node'}
        aria-label="Filter ranges"
        autocomplete="off"
      />
    </form>
  )
}

function What({ of }: { of: RangeRow }) {
  const [start, end] = [addressed(fromBase64(of.range.start)), addressed(fromBase64(of.range.end))]
  return (
    <span>
      <bdi class="span">{spanText(of.what ?? '', start.key, end.key)}</bdi>
      {of.problem && <span class={`part ${rangeTone(of)}`}>{of.problem}</span>}
      {of.doing && <span class="part soft">{of.doing}</span>}
    </span>
  )
}

function Replicas({ of }: { of: Descriptor }) {
  return (
    <span class="replicas">
      {of.replicas?.map((r, i) => {
        const node = nodeOf(r.node)
        const down = node && !node.standing.live
        const notes = [r.learner && 'learner', r.leaving && 'leaving', down && 'down'].filter(Boolean).join(', ')
        return (
          <span key={r.node} class={down ? 'down' : undefined}>
            {i > 0 && ' '}
            {nodeName(r.node)}
            {notes && ` (${notes})`}
          </span>
        )
      })}
    </span>
  )
}

/** Says what a change does, if the server has no sentences for it. */
function sentences(c: RangeChange): string[] {
  if (c.lines?.length) return c.lines
  const text = (d: Descriptor) =>
    `range ${d.id} from ${keyText(addressed(fromBase64(d.start)).key) || 'the first key'} on ${(d.replicas ?? []).map((r) => nodeName(r.node)).join(', ')}`
  return [`Before: ${(c.before ?? []).map(text).join('; ')}.`, `After: ${(c.after ?? []).map(text).join('; ')}.`]
}

/** A change that the server has previewed, and makes with the same request. */
function proposal(method: string, body: object, preview: RangeChange): Proposal {
  const run = async () => (await admin<RangeChange>(method, body)).lines?.join(' ') || 'The operation has started.'
  return { lines: sentences(preview), run }
}

const previewOf = (method: string, body: object) => admin<RangeChange>(method, { ...body, preview: true })

const propose = async (method: string, body: object) => proposal(method, body, await previewOf(method, body))

async function proposeMerge(d: Descriptor): Promise<Proposal> {
  const body = { range_id: d.id, align: true }
  const preview = await previewOf('range/merge', body)
  return proposal('range/merge', { ...body, other: preview.before?.[1]?.id }, preview)
}

/** A request to split names only a key, and the server splits whichever range has it. */
async function proposeSplit(d: Descriptor, key: string): Promise<Proposal> {
  const body = { key: toBase64(keyBytes(key)) }
  const preview = await previewOf('range/split', body)
  const holder = preview.before?.[0]?.id
  if (holder !== d.id) return { lines: [], refusal: `The key is not in range ${d.id}, but in range ${holder}.` }
  const alreadySplit = preview.after?.length === 1
  return alreadySplit ? { lines: sentences(preview) } : proposal('range/split', body, preview)
}

function Detail({ row, reload }: { row: RangeRow; reload: () => void }) {
  const d = row.range
  const act = route.value.params.do
  const open = (to: string | undefined) => change({ do: to, at: undefined }, true)
  const show = usePoll(`range ${d.id}`, (s) => admin<RangeShowResponse>('range/show', { range_id: d.id }, s), 5000)
  const start = addressed(fromBase64(d.start))
  const ends = { close: () => open(undefined), done: reload }
  const users = start.user
  const isPlacementGroup = !d.start // it has no keys, and places itself
  const acts: (string | [string, string])[] = users ? ['split', 'merge'] : []
  if (!isPlacementGroup) acts.push('move', ['lead', 'transfer leader'])
  acts.push('why')
  return (
    <div class="panel">
      <p class="links">
        <Acts now={act} acts={acts} open={open} />
        {users && !isViewer() && (
          <>
            <KeysLink prefix={folder(start.key)} />
            <Link to="heat" params={{ key: keyText(start.key), end: keyText(addressed(fromBase64(d.end)).key) }}>
              heat
            </Link>
          </>
        )}
      </p>
      {act === 'split' && <Split d={d} {...ends} />}
      {act === 'merge' && (
        <Change
          title={`Merge range ${d.id} with the next range`}
          verb="Merge"
          fields={d.id}
          {...ends}
          look={() => proposeMerge(d)}
        />
      )}
      {act === 'lead' && <Lead row={row} {...ends} />}
      {act === 'move' && <Move d={d} {...ends} />}
      {act === 'why' && <Why range={d.id} />}
      <p>
        From <Bound of={d.start} /> to <Bound of={d.end} after={d.start} />, generation {count(d.generation)}
        {show.data?.range?.term && `, term ${count(show.data.range.term)}`}.
      </p>
      <Missing of={show} />
      <Lacks lines={show.data?.errors} />
      {show.data?.range && (
        <Table
          name={`Replicas of range ${d.id}`}
          rows={show.data.range.range.replicas ?? []}
          id={(r) => r.node}
          columns={[
            {
              head: 'Node',
              cell: (r) => (
                <Link to="nodes" params={{ node: r.node }}>
                  {nodeName(r.node)}
                </Link>
              ),
            },
            {
              head: 'Role',
              cell: (r) =>
                r.node === show.data?.range?.leader ? 'leader' : r.learner ? 'learner' : r.leaving ? 'leaving' : 'voter',
            },
            ...(['applied_index', 'commit_index'] as const).map((field) => ({
              head: field === 'applied_index' ? 'Applied' : 'Committed',
              kind: 'num' as const,
              cell: (r: { node: string }) => {
                const status = show.data?.range?.replicas?.find((s) => s.node === r.node)
                return status ? count(status[field]) : 'no response'
              },
            })),
          ]}
        />
      )}
    </div>
  )
}

/** The directory of a key: what is before its last slash. */
const folder = (key: Uint8Array) => keyText(key.subarray(0, key.lastIndexOf(47) + 1))

interface Ends {
  close: () => void
  done: () => void
}

/** The key that the cluster would split a range at, as in pontoon range split --range, and the reason. */
async function suggest(d: Descriptor, signal: AbortSignal): Promise<{ key: string; why: string }> {
  const preview = await admin<RangeChange>('range/split', { range_id: d.id, preview: true }, signal)
  return { key: keyText(addressed(fromBase64(preview.after?.[1]?.start)).key), why: preview.lines?.at(-1) ?? '' }
}

function Split({ d, ...ends }: { d: Descriptor } & Ends) {
  const [key, setKey] = useState(route.value.params.at ?? '')
  const hint = usePoll(`split key ${d.id}`, (s) => suggest(d, s))
  const hinted = hint.data?.key ?? ''
  return (
    <Change
      title={`Split range ${d.id}`}
      verb="Split"
      fields={key}
      {...ends}
      look={() => (key ? proposeSplit(d, key) : undefined)}
    >
      <label>
        Split key{' '}
        <input
          class="key wide"
          value={key}
          onInput={(e) => setKey(e.currentTarget.value)}
          autocomplete="off"
          spellcheck={false}
          placeholder="a key, such as /registry/pods/"
        />
      </label>
      {!hint.data && !hint.error && !key && <p class="soft">Sampling requests to suggest a key…</p>}
      {hinted && hinted !== key && (
        <p class="soft">
          Suggested:{' '}
          <button type="button" class="link" onClick={() => setKey(hinted)}>
            <Key of={keyBytes(hinted)} />
          </button>
          . {hint.data?.why}
        </p>
      )}
    </Change>
  )
}

function Choice({ name, value, set, nodes }: { name: string; value: string; set: (id: string) => void; nodes: string[] }) {
  return (
    <label>
      {name}{' '}
      <select value={value} onChange={(e) => set(e.currentTarget.value)}>
        <option value="">select a node</option>
        {nodes.map((n) => (
          <option key={n} value={n}>
            {nodeName(n)}
          </option>
        ))}
      </select>
    </label>
  )
}

// How long rebalancing leaves a manual move or transfer in place. It is the CLI's default.
const pinSeconds = 3600

function Lead({ row, ...ends }: { row: RangeRow } & Ends) {
  const [to, setTo] = useState('')
  const { id, replicas = [] } = row.range
  const voters = replicas.filter((r) => !r.learner && !r.leaving && r.node !== row.leader).map((r) => r.node)
  return (
    <Change
      title={`Transfer leadership of range ${id}`}
      verb="Transfer"
      fields={to}
      {...ends}
      look={() => (to ? propose('range/transfer', { range_id: id, to, pin_seconds: pinSeconds }) : undefined)}
    >
      <Choice name="New leader" value={to} set={setTo} nodes={voters} />
    </Change>
  )
}

function Move({ d, ...ends }: { d: Descriptor } & Ends) {
  const [from, setFrom] = useState('')
  const [to, setTo] = useState('')
  const has = (d.replicas ?? []).map((r) => r.node)
  const others = (overview.value.data?.nodes ?? [])
    .filter((n) => n.standing.node.state !== 'NODE_GONE')
    .map((n) => n.standing.node.id)
  return (
    <Change
      title={`Move a replica of range ${d.id}`}
      verb="Move"
      fields={`${from} ${to}`}
      {...ends}
      look={() => (from && to ? propose('range/move', { range_id: d.id, from, to, pin_seconds: pinSeconds }) : undefined)}
    >
      <Choice name="From" value={from} set={setFrom} nodes={has} />{' '}
      <Choice name="to" value={to} set={setTo} nodes={others.filter((n) => !has.includes(n))} />
    </Change>
  )
}
