// The audit log. The nodes apply the filter, so it also finds records beyond the first page.

import { admin, parse, session } from '../api'
import { fromBase64, keyBytes, leaseText, prefixEnd, toBase64 } from '../bytes'
import { usePoll } from '../data'
import { AsOf, Exact, Key, Lacks, Lines, Missing, Table } from '../parts'
import { change, href, route } from '../route'
import { count, num, plural, time } from '../text'
import type { AuditResponse } from '../types'

/** Keys have Go's escapes, and leases are hexadecimal. */
interface AuditKey {
  key: string
  end?: string
  op?: string
  lease?: string
  deleted?: number
  /** The full length of a key that was truncated. */
  bytes?: number
}

interface AuditRecord {
  time?: string
  node?: string
  user?: string
  certificate?: string
  address?: string
  method?: string
  keys?: AuditKey[]
  moreKeys?: number
  succeeded?: boolean
  request?: Record<string, string>
  revision?: number
  outcome?: string
}

const periods: Record<string, string> = { 1: 'hour', 24: '24 hours', 168: '7 days', 720: '30 days' }
const operations = ['put', 'delete', 'get', 'compare', 'watch', 'list']
const recordsMax = 200

/** The filter in the address. A choice that the form does not offer counts as none. */
function filter() {
  const { user, method, op, prefix, lease, hours = '' } = route.value.params
  return {
    user,
    method: session.value.auditMethods?.find((m) => m === method || m.endsWith(`/${method}`)),
    op: operations.find((o) => o === op),
    prefix,
    lease: lease?.match(/^-?\d+$/)?.[0],
    hours: Object.hasOwn(periods, hours) ? hours : '24',
  }
}

function Filter() {
  const now = filter()
  const field = (name: 'user' | 'prefix', label: string) => (
    <label>
      {label}
      <input name={name} defaultValue={now[name] ?? ''} placeholder="any" size={14} autocomplete="off" spellcheck={false} />
    </label>
  )
  const choice = (name: 'method' | 'op' | 'hours', label: string, options: string[][]) => (
    <label>
      {label}
      <select name={name}>
        {options.map(([value, text = value]) => (
          <option key={value} value={value} selected={value === (now[name] ?? '')}>
            {text}
          </option>
        ))}
      </select>
    </label>
  )
  const orAny = (values: string[] = []) => [['', 'any'], ...values.map((value) => [value])]
  return (
    <form
      key={JSON.stringify(now)}
      class="filters"
      aria-label="Filter the audit log"
      onSubmit={(e) => {
        e.preventDefault()
        change(Object.fromEntries([...new FormData(e.currentTarget)].map(([name, value]) => [name, String(value)])))
      }}
    >
      {field('user', 'User')}
      {choice('op', 'Operation', orAny(operations))}
      {choice('method', 'Method', orAny(session.value.auditMethods))}
      {field('prefix', 'Key prefix')}
      {choice('hours', 'Last', Object.entries(periods))}
      <button type="submit">Filter</button>
    </form>
  )
}

export function AuditLog() {
  const { prefix, hours, ...query } = filter()
  const all = usePoll(`audit ${JSON.stringify(filter())}`, async (s) => {
    const since_ns = String(BigInt(Date.now() - num(hours) * 3_600_000) * 1_000_000n)
    const keys = prefix && { key: toBase64(keyBytes(prefix)), range_end: toBase64(prefixEnd(keyBytes(prefix))) }
    const answer = await admin<AuditResponse>('audit', { ...query, ...keys, since_ns, limit: recordsMax }, s)
    const lines = (answer.lines ?? []).map((l) => parse(new TextDecoder().decode(fromBase64(l))) as AuditRecord)
    return { ...answer, lines: lines.reverse() }
  })
  return (
    <>
      <Filter />
      <AsOf of={all}>
        {all.data && (
          <span>
            {all.data.more
              ? `The newest ${recordsMax} records; filter to see older ones`
              : plural(all.data.lines.length, 'record')}
            {query.lease && ` of lease ${leaseText(query.lease)}`}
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
            { head: 'Request', cell: (l) => <Subject of={l} />, kind: 'wide' },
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

function Subject({ of }: { of: AuditRecord }) {
  const { lease, ...facts } = of.request ?? {}
  const text = Object.entries(facts).map(([name, value]) => `${name}=${value}`)
  return (
    <div>
      <Lines of={of.keys} item={(k) => <KeyUse of={k} />} />
      {of.moreKeys && <p class="soft">{plural(of.moreKeys, 'more key')} not recorded</p>}
      {lease && <Lease hex={lease} />} <Exact text={text.join(', ')} />
    </div>
  )
}

function KeyUse({ of }: { of: AuditKey }) {
  const note = (text: string) => <span class="soft"> {text} </span>
  return (
    <>
      {of.op && note(of.op)}
      <Key of={keyBytes(of.key)} />
      {of.end === '\\x00'
        ? note('and all later keys')
        : of.end && (
            <>
              {note('to')}
              <Key of={keyBytes(of.end)} />
            </>
          )}
      {of.bytes && note(`(truncated from ${count(of.bytes)} bytes)`)}
      {of.deleted !== undefined && note(`(${count(of.deleted)} deleted)`)} {of.lease && <Lease hex={of.lease} />}
    </>
  )
}

/** Leads to a lease's grant, puts and end. */
function Lease({ hex }: { hex: string }) {
  const lease = String(BigInt.asIntN(64, BigInt(`0x${hex}`)))
  return <a href={href('activity', { view: 'changes', lease, hours: route.value.params.hours })}>lease {leaseText(lease)}</a>
}
