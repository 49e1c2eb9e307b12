// What the nodes are busy with, and what operators have changed.

import { admin, call, parse } from '../api'
import { fromBase64, keyBytes, keyText, prefixEnd, spanText, toBase64 } from '../bytes'
import { isOperator, nodeName, usePoll } from '../data'
import { AsOf, Key, Lacks, Link, Missing, Table, Tabs } from '../parts'
import { change, href, route } from '../route'
import { count, duration, micros, num, percent, plural, rate, size, time } from '../text'
import type {
  AuditResponse,
  LeaseTimeToLiveResponse,
  SlowRequest,
  SlowResponse,
  TransactionsResponse,
  UserUsageResponse,
  WatchersResponse,
} from '../types'

const views = ['slow', 'users', 'watchers', 'transactions', 'leases', 'changes'] as const

const viewNames: Record<string, string> = { slow: 'slow requests', changes: 'audit log' }

/** These views need more than the operator role. */
const rootViews: string[] = ['leases', 'changes']

export function Activity() {
  const { view = 'slow' } = route.value.params
  const offered = views.filter((v) => !isOperator() || !rootViews.includes(v))
  return (
    <>
      <h1>Activity</h1>
      <Tabs
        name="Activity"
        now={view}
        tabs={offered.map((v) => ({ id: v, text: viewNames[v] ?? v, to: href('activity', { view: v }) }))}
      />
      {view === 'slow' && <Slow />}
      {view === 'users' && <Users />}
      {view === 'watchers' && <Watchers />}
      {view === 'transactions' && <Transactions />}
      {view === 'leases' && <Leases />}
      {view === 'changes' && <Changes />}
    </>
  )
}

const every = 5000

/** Keys in words, or the keys themselves. */
function Span({ of }: { of: { what?: string; key?: string; range_end?: string } }) {
  const key = fromBase64(of.key)
  const prefix = keyText(key.subarray(0, key.lastIndexOf(47) + 1))
  const text = of.what ? spanText(of.what, key, fromBase64(of.range_end)) : keyText(key)
  return text ? (
    <Link to="keys" params={of.range_end ? { prefix } : { prefix, key: keyText(key) }} title={keyText(key)}>
      <bdi class="span">{text}</bdi>
    </Link>
  ) : (
    <span class="soft">all keys</span>
  )
}

function Slow() {
  const slow = usePoll('slow', (s) => admin<SlowResponse>('slow', { limit: 200 }, s), every)
  return (
    <>
      <AsOf of={slow}>{slow.data && <span>{plural(slow.data.requests?.length ?? 0, 'slow request')}</span>}</AsOf>
      <Missing of={slow} />
      <Lacks lines={slow.data?.errors} />
      {slow.data && (
        <Table
          name="Slow requests"
          rows={slow.data.requests ?? []}
          id={(r) => `${r.time_unix_ms} ${r.node} ${r.client} ${r.took_us}`}
          empty="No slow requests."
          columns={[
            { head: 'Finished', cell: (r) => time(num(r.time_unix_ms)), kind: 'num' },
            { head: 'Duration', cell: (r) => <b>{micros(r.took_us)}</b>, kind: 'num' },
            { head: 'Request', cell: (r) => r.method?.replace(/^.*\//, '') },
            { head: 'Keys', cell: (r) => <Span of={r} />, kind: 'wide' },
            { head: 'Breakdown', cell: (r) => <Parts of={r} />, kind: 'wide' },
            { head: 'Client', cell: (r) => [r.user, r.client].filter(Boolean).join(' at ') },
            { head: 'Node', cell: (r) => nodeName(r.node) },
          ]}
        />
      )}
    </>
  )
}

function Parts({ of }: { of: SlowRequest }) {
  const parts = [...(of.parts ?? [])].sort((a, b) => num(b.took_us) - num(a.took_us)).slice(0, 3)
  return (
    <>
      {parts.map((p) => (
        <span key={`${p.text} ${p.range_id}`} class="part">
          {micros(p.took_us)} {p.text}
          {num(p.range_id) > 0 && (
            <>
              {' '}
              <Link to="ranges" params={{ search: p.range_id, range: p.range_id }}>
                range {p.range_id}
              </Link>
            </>
          )}
          {num(p.node) > 0 && ` on ${nodeName(p.node)}`}
        </span>
      ))}
      {of.error && <span class="bad">{of.error}</span>}
    </>
  )
}

function Users() {
  const all = usePoll('users', (s) => admin<UserUsageResponse>('user/usage', { limit: 200 }, s), every)
  return (
    <>
      <AsOf of={all}>{all.data && <span>Sorted by each user's largest share of any resource</span>}</AsOf>
      <Missing of={all} />
      <Lacks lines={all.data?.errors} />
      {all.data && (
        <Table
          name="Users"
          rows={all.data.users ?? []}
          id={(u) => u.user ?? ''}
          empty="No active users. Without authentication, the heat map shows tenants by prefix."
          columns={[
            { head: 'User', cell: (u) => <bdi>{u.user}</bdi>, kind: 'wide' },
            { head: 'Largest share', cell: (u) => <b>{`${percent(num(u.share))} ${u.resource}`}</b> },
            { head: 'Reads/s', cell: (u) => rate(u.reads), kind: 'num' },
            { head: 'Writes/s', cell: (u) => rate(u.writes), kind: 'num' },
            { head: 'Bytes/s', cell: (u) => size(Math.round(num(u.bytes))), kind: 'num' },
            { head: 'Rejected/s', cell: (u) => rate(u.rejected), kind: 'num' },
            { head: 'Connections', cell: (u) => count(u.connections), kind: 'num' },
            { head: 'Watchers', cell: (u) => count(u.watchers), kind: 'num' },
            { head: 'Events/s', cell: (u) => rate(u.events), kind: 'num' },
          ]}
        />
      )}
    </>
  )
}

function Watchers() {
  const all = usePoll('watchers', (s) => admin<WatchersResponse>('watchers', { limit: 200 }, s), every)
  return (
    <>
      <AsOf of={all}>{all.data && <span>{plural(num(all.data.total), 'watcher')}, sorted by lag</span>}</AsOf>
      <Missing of={all} />
      <Lacks lines={all.data?.errors} />
      {all.data && (
        <Table
          name="Watchers"
          rows={(all.data.watchers ?? []).map((w, i) => ({ ...w, i }))}
          id={(w) => `${w.i}`}
          empty="No watchers."
          columns={[
            { head: 'Lag', cell: (w) => (num(w.late_ms) > 0 ? <b>{duration(w.late_ms)}</b> : 'none'), kind: 'num' },
            { head: 'Keys', cell: (w) => <Span of={w} />, kind: 'wide' },
            { head: 'Events/s', cell: (w) => rate(w.events), kind: 'num' },
            { head: 'Synced revision', cell: (w) => count(w.revision), kind: 'num' },
            { head: 'Client', cell: (w) => [w.user, w.client].filter(Boolean).join(' at ') },
            { head: 'Node', cell: (w) => nodeName(w.node) },
          ]}
        />
      )}
    </>
  )
}

function Transactions() {
  const all = usePoll('transactions', (s) => admin<TransactionsResponse>('transactions', { limit: 200 }, s), every)
  return (
    <>
      <AsOf of={all}>{all.data && <span>Cross-range transactions with long-held locks</span>}</AsOf>
      <Missing of={all} />
      <Lacks lines={all.data?.errors} />
      {all.data && (
        <Table
          name="Transactions"
          rows={all.data.transactions ?? []}
          id={(t) => `${t.id} ${t.range_id}`}
          empty="No long-held locks."
          columns={[
            { head: 'Age', cell: (t) => <b>{duration(t.age_ms)}</b>, kind: 'num' },
            {
              head: 'Locks',
              cell: (t) => (
                <>
                  {count(t.locks)}:{' '}
                  {t.keys?.slice(0, 3).map((k) => (
                    <Key key={k} of={k} />
                  ))}
                </>
              ),
              kind: 'wide',
            },
            { head: 'Waiters', cell: (t) => count(t.waiting), kind: 'num' },
            { head: 'Range', cell: (t) => t.range_id, kind: 'num' },
            { head: 'Anchor range', cell: (t) => t.anchor, kind: 'num' },
            { head: 'State', cell: (t) => t.state, kind: 'wide' },
            { head: 'Node', cell: (t) => nodeName(t.node) },
          ]}
        />
      )}
    </>
  )
}

const leasesMax = 20

function Leases() {
  const from = num(route.value.params.from)
  const all = usePoll(`leases ${from}`, async (s) => {
    const ids = ((await call<{ leases?: { ID: string }[] }>('v3/lease/leases', {}, s)).leases ?? []).map((l) => l.ID)
    const shown = ids.slice(from, from + leasesMax)
    return {
      total: ids.length,
      leases: await Promise.all(shown.map((ID) => call<LeaseTimeToLiveResponse>('v3/lease/timetolive', { ID, keys: true }, s))),
    }
  })
  return (
    <>
      <AsOf of={all}>
        {all.data && <span>{plural(all.data.total, 'lease')}</span>}
        <button type="button" class="link" onClick={all.reload}>
          Refresh
        </button>
      </AsOf>
      <Missing of={all} />
      {all.data && (
        <Table
          name="Leases"
          rows={all.data.leases}
          id={(l) => l.ID ?? ''}
          empty="There are no leases."
          columns={[
            { head: 'Lease', cell: (l) => <span class="key">{BigInt(l.ID ?? 0).toString(16)}</span> },
            { head: 'TTL', cell: (l) => duration(num(l.grantedTTL) * 1000), kind: 'num' },
            { head: 'Remaining', cell: (l) => (num(l.TTL) < 0 ? 'expired' : duration(num(l.TTL) * 1000)), kind: 'num' },
            { head: 'Key count', cell: (l) => count(l.keys?.length), kind: 'num' },
            { head: 'Keys', cell: (l) => l.keys?.slice(0, 3).map((k) => <Span key={k} of={{ key: k }} />), kind: 'wide' },
          ]}
        />
      )}
      <nav class="pages" aria-label="Pages">
        {from > 0 && <a href={href('activity', { view: 'leases' })}>first page</a>}
        {all.data && all.data.total > from + leasesMax && (
          <a href={href('activity', { view: 'leases', from: String(from + leasesMax) })}>next {leasesMax}</a>
        )}
      </nav>
    </>
  )
}

interface Line {
  time?: string
  node?: string
  user?: string
  certificate?: string
  address?: string
  method?: string
  keys?: { key: string; end?: string; op?: string }[]
  succeeded?: boolean
  request?: Record<string, string>
  revision?: number
  outcome?: string
}

const periods: Record<string, string> = { 1: 'hour', 24: '24 hours', 168: '7 days', 720: '30 days' }
const auditMax = 200

function AuditFilter({ hours }: { hours: string }) {
  const { params } = route.value
  const field = (name: string, label: string, placeholder: string) => (
    <label>
      {label}
      <input
        name={name}
        defaultValue={params[name] ?? ''}
        placeholder={placeholder}
        size={14}
        autocomplete="off"
        spellcheck={false}
      />
    </label>
  )
  return (
    <form
      key={JSON.stringify(params)}
      class="filters"
      aria-label="Filter the audit log"
      onSubmit={(e) => {
        e.preventDefault()
        change(Object.fromEntries([...new FormData(e.currentTarget)].map(([name, value]) => [name, String(value)])))
      }}
    >
      {field('user', 'User', 'any')}
      {field('method', 'Method', 'such as Put')}
      {field('prefix', 'Key prefix', 'any')}
      <label>
        Last
        <select name="hours">
          {Object.entries(periods).map(([value, text]) => (
            <option key={value} value={value} selected={value === hours}>
              {text}
            </option>
          ))}
        </select>
      </label>
      <button type="submit">Filter</button>
    </form>
  )
}

/** The audit log. The nodes apply the filter, so it also finds records beyond the first page. */
function Changes() {
  const { user, method, prefix, hours: wanted = '' } = route.value.params
  const hours = Object.hasOwn(periods, wanted) ? wanted : '24'
  const all = usePoll(`changes ${JSON.stringify([user, method, prefix, hours])}`, async (s) => {
    const since_ns = String(BigInt(Date.now() - num(hours) * 3_600_000) * 1_000_000n)
    const keys = prefix && { key: toBase64(keyBytes(prefix)), range_end: toBase64(prefixEnd(keyBytes(prefix))) }
    const answer = await admin<AuditResponse>('audit', { user, method, ...keys, since_ns, limit: auditMax }, s)
    const lines = (answer.lines ?? []).map((l) => parse(new TextDecoder().decode(fromBase64(l))) as Line)
    return { ...answer, lines: lines.reverse() }
  })
  return (
    <>
      <AuditFilter hours={hours} />
      <AsOf of={all}>
        {all.data && (
          <span>
            {all.data.more ? `The newest ${auditMax} records; filter to see older ones` : plural(all.data.lines.length, 'record')}
          </span>
        )}
        <button type="button" class="link" onClick={all.reload}>
          Refresh
        </button>
      </AsOf>
      <Missing of={all} />
      <Lacks lines={all.data?.errors} />
      {all.data && (
        <Table
          name="Audit log"
          rows={all.data.lines.map((l, i) => ({ ...l, i }))}
          id={(l) => `${l.i}`}
          empty="No audit records match."
          tone={(l) => !!l.outcome && 'bad'}
          columns={[
            { head: 'Time', cell: (l) => time(Date.parse(l.time ?? '')), kind: 'num' },
            { head: 'User', cell: (l) => l.user || l.certificate || 'anonymous' },
            { head: 'Method', cell: (l) => l.method },
            {
              head: 'Request',
              kind: 'wide',
              cell: (l) =>
                [
                  ...(l.keys ?? []).map((k) => [k.op, k.key, k.end && `to ${k.end}`].filter(Boolean).join(' ')),
                  ...Object.entries(l.request ?? {}).map(([k, v]) => `${k}=${v}`),
                ].join(', '),
            },
            { head: 'Revision', cell: (l) => (num(l.revision) > 0 ? count(l.revision) : '–'), kind: 'num' },
            { head: 'Outcome', cell: (l) => l.outcome ?? (l.succeeded === false ? 'compare failed' : 'ok') },
            { head: 'Client', cell: (l) => l.address },
            { head: 'Node', cell: (l) => l.node },
          ]}
        />
      )}
    </>
  )
}
