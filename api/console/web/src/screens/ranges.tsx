// The ranges of the cluster, from placement's memory, and what can be done with one.

import { useRef, useState } from 'preact/hooks'
import { admin } from '../api'
import { addressed, compare, fromBase64, keyBytes, keyText, spanText, toBase64 } from '../bytes'
import { Change, type Proposal } from '../change'
import { isViewer, nodeName, nodeOf, overview, usePoll } from '../data'
import { rangeTone } from '../health'
import { Acts, AsOf, Bound, type Column, Exact, Key, KeysLink, Lacks, Link, Missing, Pages, SortBy, Table } from '../parts'
import { change, href, route } from '../route'
import { count, plural, rate, size } from '../text'
import type {
  RangesResponse as Data,
  Descriptor,
  PlanReply,
  RangeChangeResponse as RangeChange,
  RangeRow,
  RangeShowResponse,
} from '../types'
import { Why } from './plan'

const orders = ['key', 'load', 'size', 'problems'] as const
const pageSize = 100

/** The range that has absorbed another one, directly or through later merges, as far as the plan's history goes. */
async function absorberOf(id: string, signal: AbortSignal): Promise<string | undefined> {
  const whole = isViewer() ? {} : { history_since_unix_ms: '1' } // a viewer gets only the latest changes
  const { history } = await admin<PlanReply>('plan', { history: true, ...whole }, signal)
  const oldestFirst = history?.changes?.toReversed() ?? []
  let holder = id
  for (const c of oldestFirst) if (c.kind === 'merge' && c.others?.includes(holder)) holder = c.range_id ?? holder
  return holder === id ? undefined : holder
}

/** Reads a page of ranges. A link to a range searches for its ID, which also matches keys, so that needs a closer look. */
async function readRanges(body: { search: string }, linked: boolean, signal: AbortSignal): Promise<Data & { note?: string }> {
  const find = async (search: string) => {
    const page = await admin<Data>('ranges', { ...body, search }, signal)
    return { page, own: page.ranges?.filter((r) => r.range.id === search) ?? [] }
  }
  const { page, own } = await find(body.search)
  if (!linked || own.length > 0) return page
  const absorber = await absorberOf(body.search, signal)
  if (absorber) return { ranges: (await find(absorber)).own, note: `Range ${body.search} was merged into range ${absorber}.` }
  return page.next ? page : { note: `Range ${body.search} does not exist. It may have been merged.` }
}

export function Ranges() {
  const { order = 'key', search = '', after, range } = route.value.params
  const body = { order: order.toUpperCase(), search, after, limit: pageSize }
  const ranges = usePoll(`ranges ${JSON.stringify(body)}`, (s) => readRanges(body, range === search && !after, s), 5000)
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
      {data?.note && <p>{data.note}</p>}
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
      <Pages now={after} next={data?.next} to={(after) => href('ranges', { order, search, after })} />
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
      <bdi class="span">
        <Exact text={spanText(of.what ?? '', start.key, end.key)} />
      </bdi>
      {of.problem && <span class={`part ${rangeTone(of)}`}>{of.problem}</span>}
      {of.doing && (
        <span class="part soft">
          <Exact text={of.doing} />
        </span>
      )}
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

/** A change that the server has previewed, and makes with the same request. `done` precedes the server's sentences. */
function proposal(method: string, body: object, preview: RangeChange, done: string[] = []): Proposal {
  const run = async () => {
    const { lines = [] } = await admin<RangeChange>(method, body)
    return [...done, ...lines].join(' ') || 'The operation has started.'
  }
  return { lines: sentences(preview), run }
}

const previewOf = (method: string, body: object) => admin<RangeChange>(method, { ...body, preview: true })

async function proposeTransfer(range_id: string, to: string): Promise<Proposal> {
  const body = { range_id, to, pin_seconds: pinSeconds }
  const done = `The leadership of range ${range_id} was transferred to ${nodeName(to)}.`
  return proposal('range/transfer', body, await previewOf('range/transfer', body), [done])
}

async function proposeMove(range_id: string, from: string, to: string): Promise<Proposal> {
  const body = { range_id, from, to, pin_seconds: pinSeconds }
  const hasMoved = ({ replicas = [] }: Descriptor) =>
    replicas.some((r) => r.node === to && !r.learner) && !replicas.some((r) => r.node === from)
  const done = `The replica has moved from ${nodeName(from)} to ${nodeName(to)}.`
  return {
    ...proposal('range/move', body, await previewOf('range/move', body)),
    progress: <Job kind="move" range={range_id} isDone={hasMoved} done={done} />,
  }
}

async function proposeMerge(d: Descriptor): Promise<Proposal> {
  const body = { range_id: d.id, align: true }
  const preview = await previewOf('range/merge', body)
  const [left, right] = preview.before ?? []
  const hasGrown = (now: Descriptor) => compare(fromBase64(now.end), fromBase64(left?.end)) > 0
  return {
    ...proposal('range/merge', { ...body, other: right?.id }, preview),
    progress: <Job kind="merge" range={d.id} isDone={hasGrown} done={`Range ${d.id} has absorbed range ${right?.id}.`} />,
  }
}

/** Follows a job until it ends. The range then tells whether it has succeeded. */
function Job(p: { kind: string; range: string; isDone: (d: Descriptor) => boolean; done: string }) {
  const outcome = useRef<'done' | 'abandoned'>(undefined)
  const read = async (signal: AbortSignal) => {
    if (outcome.current) return outcome.current // later changes of the range are not this job's
    const { jobs = [] } = await admin<PlanReply>('plan', {}, signal)
    if (jobs.some((j) => j.kind === p.kind && j.range_id === p.range)) return 'running'
    const { range } = await admin<RangeShowResponse>('range/show', { range_id: p.range }, signal)
    outcome.current = range && p.isDone(range.range) ? 'done' : 'abandoned'
    return outcome.current
  }
  const job = usePoll(`job ${p.range}`, read, 2000)
  if (job.data === 'done') return <p class="good">{p.done}</p>
  if (job.data === 'abandoned') return <p class="warn">The {p.kind} has ended without completing.</p>
  return job.data && !job.error ? <p>The {p.kind} is in progress.</p> : <Missing of={job} />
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
          . <Exact text={hint.data?.why ?? ''} />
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
      look={() => (to ? proposeTransfer(id, to) : undefined)}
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
      look={() => (from && to ? proposeMove(d.id, from, to) : undefined)}
    >
      <Choice name="From" value={from} set={setFrom} nodes={has} />{' '}
      <Choice name="to" value={to} set={setTo} nodes={others.filter((n) => !has.includes(n))} />
    </Change>
  )
}
