// What the nodes are busy with, and what operators have changed.

import { admin, call } from '../api'
import { fromBase64, keyText, spanText } from '../bytes'
import { isOperator, nodeName, usePoll } from '../data'
import { AsOf, Exact, KeyLink, Lacks, LeaseLink, Lines, Link, Missing, Pages, Table, Tabs } from '../parts'
import { href, route } from '../route'
import { count, duration, micros, num, percent, plural, rate, size, time } from '../text'
import type {
  LeaseTimeToLiveResponse,
  SlowRequest,
  SlowResponse,
  TransactionsResponse,
  UserUsageResponse,
  WatchersResponse,
} from '../types'
import { AuditLog } from './audit'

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
      {view === 'changes' && <AuditLog />}
    </>
  )
}

const every = 5000

/** One key, or several in words. */
function Span({ of }: { of: { what?: string; key?: string; range_end?: string } }) {
  const key = fromBase64(of.key)
  if (key.length > 0 && !of.range_end) return <KeyLink of={key} />
  const prefix = keyText(key.subarray(0, key.lastIndexOf(47) + 1))
  const text = of.what ? spanText(of.what, key, fromBase64(of.range_end)) : keyText(key)
  return text ? (
    <Link to="keys" params={{ prefix }} title={keyText(key)}>
      <bdi class="span">
        <Exact text={text} />
      </bdi>
    </Link>
  ) : (
    <span class="soft">all keys</span>
  )
}

const KeyList = ({ of }: { of: string[] | undefined }) => <Lines of={of} item={(key) => <KeyLink of={fromBase64(key)} />} />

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
            { head: 'Locks', cell: (t) => count(t.locks), kind: 'num' },
            { head: 'Keys', cell: (t) => <KeyList of={t.keys} />, kind: 'wide' },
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
  const { lease, from: cursor } = route.value.params
  const from = num(cursor)
  const all = usePoll(`leases ${from} ${lease}`, async (s) => {
    const listed = lease ? { leases: [{ ID: lease }] } : await call<{ leases?: { ID: string }[] }>('v3/lease/leases', {}, s)
    const ids = (listed.leases ?? []).map((l) => l.ID)
    const shown = ids.slice(from, from + leasesMax)
    return {
      total: ids.length,
      leases: await Promise.all(shown.map((ID) => call<LeaseTimeToLiveResponse>('v3/lease/timetolive', { ID, keys: true }, s))),
    }
  })
  const next = num(all.data?.total) > from + leasesMax ? String(from + leasesMax) : undefined
  return (
    <>
      <AsOf of={all}>
        {all.data && <span>{plural(all.data.total, 'lease')}</span>}
        {lease && <a href={href('activity', { view: 'changes', lease })}>its audit records</a>}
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
            { head: 'Lease', cell: (l) => <LeaseLink id={l.ID ?? '0'} /> },
            { head: 'TTL', cell: (l) => duration(num(l.grantedTTL) * 1000), kind: 'num' },
            { head: 'Remaining', cell: (l) => (num(l.TTL) < 0 ? 'ended' : duration(num(l.TTL) * 1000)), kind: 'num' },
            { head: 'Key count', cell: (l) => count(l.keys?.length), kind: 'num' },
            { head: 'Keys', cell: (l) => <KeyList of={l.keys} />, kind: 'wide' },
          ]}
        />
      )}
      <Pages now={cursor} next={next} to={(from) => href('activity', { view: 'leases', from })} />
    </>
  )
}
