// All tenants, with their usage against quota. One call returns them all, so the browser sorts, filters and pages.

import { admin } from '../api'
import { keyBytes, keyText, prefixEnd } from '../bytes'
import { usePoll } from '../data'
import { AsOf, type Column, KeysLink, KeyText, Lacks, Link, Meter, Missing, SortBy, Table, Tile } from '../parts'
import { change, href, route } from '../route'
import {
  activeAdoptions,
  allResources,
  limitOf,
  orders,
  type Resource,
  resources,
  select,
  shareOf,
  shareTone,
  stateOf,
  type Tenant,
  tenantsOf,
} from '../tenants'
import { count, num, plural, rate, sentence, size } from '../text'
import type { TenantListResponse } from '../types'

const pageSize = 50

export function Tenants() {
  const list = usePoll('tenants', (s) => admin<TenantListResponse>('tenant/list', { usage: true }, s), 5000)
  const { errors = [], warnings = [] } = list.data ?? {}
  const all = tenantsOf(list.data ?? {})
  return (
    <div class="tenants">
      <h1>Tenants</h1>
      <AsOf of={list} />
      <Missing of={list} />
      <Lacks lines={[...errors, ...warnings].map(sentence)} />
      {list.data && all.length === 0 && (
        <p class="soft">
          There are no tenants. Create one with <code>pontoon tenant create NAME</code>.
        </p>
      )}
      {all.length > 0 && (
        <>
          <Totals all={all} />
          <List all={all} />
        </>
      )}
    </div>
  )
}

function Totals({ all }: { all: Tenant[] }) {
  const known = (r: Resource) => all.flatMap((t) => t.used[r] ?? [])
  const total = (r: Resource) => (known(r).length > 0 ? resources[r].format(known(r).reduce((a, b) => a + b)) : '–')
  const troubled = all.filter((t) => stateOf(t).tone).length
  const adoptions = all.flatMap(activeAdoptions).length
  const unmeasured = all.length - known('bytes').length
  return (
    <dl class="tiles">
      <Tile name="Tenants" value={count(all.length)}>
        {[
          troubled > 0 && `${count(troubled)} ${troubled === 1 ? 'needs' : 'need'} attention`,
          adoptions > 0 && `${plural(adoptions, 'adoption')} in progress`,
        ]
          .filter(Boolean)
          .join(', ')}
      </Tile>
      <Tile name="Size" value={total('bytes')}>
        {unmeasured > 0 ? `${plural(unmeasured, 'tenant')} not measured` : `${total('keys')} keys`}
      </Tile>
      <Tile name="Leases" value={total('leases')} />
      <Tile name="Writes/s" value={total('writes')}>
        {total('reads')} reads/s
      </Tile>
    </dl>
  )
}

function List({ all }: { all: Tenant[] }) {
  const { params } = route.value
  const { search = '', tenant } = params
  const order = orders.find((o) => o === params.order) ?? 'state'
  const found = select(all, search, order)
  const pages = Math.ceil(found.length / pageSize)
  // The page follows an open tenant, which a poll may move. The last page may also have ceased to exist.
  const opened = found.findIndex((t) => t.label === tenant)
  const wanted = opened >= 0 ? Math.floor(opened / pageSize) + 1 : Math.floor(num(params.page)) || 1
  const page = Math.max(1, Math.min(wanted, pages))
  const first = (page - 1) * pageSize
  const rows = found.slice(first, first + pageSize)
  const toPage = (n: number) => href('tenants', { order, search, page: String(n) })
  const toggle = (t: Tenant) => change({ tenant: t.label === tenant ? undefined : t.label, page: String(page) }, true)
  return (
    <>
      <div class="bar">
        <SortBy now={order} orders={orders} to={(order) => href('tenants', { order, search })} />
        {pages > 1 && (
          <nav class="links" aria-label="Pages">
            <span class="soft">{`${count(first + 1)}–${count(first + rows.length)} of ${count(found.length)}`}</span>
            {page > 1 && <a href={toPage(page - 1)}>previous</a>}
            {page < pages && <a href={toPage(page + 1)}>next</a>}
          </nav>
        )}
        <form onSubmit={(e) => e.preventDefault()}>
          <input
            type="search"
            value={search}
            onInput={(e) => change({ search: e.currentTarget.value, page: undefined, tenant: undefined }, true)}
            placeholder="Name, prefix or user"
            aria-label="Filter tenants"
            autocomplete="off"
          />
        </form>
      </div>
      <Table<Tenant>
        name="Tenants"
        rows={rows}
        id={(t) => t.prefix}
        empty="No tenant matches."
        tone={(t) => stateOf(t).tone}
        columns={[
          {
            head: 'Tenant',
            cell: (t) => (
              <button type="button" class="link" aria-expanded={t.label === tenant} onClick={() => toggle(t)}>
                <bdi>{t.label}</bdi>
              </button>
            ),
          },
          ...columns,
        ]}
        detail={(t) => t.label === tenant && <Detail of={t} />}
      />
    </>
  )
}

const columns: Column<Tenant>[] = [
  { head: 'State', cell: (t) => <span class={stateOf(t).tone}>{stateOf(t).text}</span> },
  ...(['bytes', 'keys', 'leases', 'writes', 'reads'] as const).map((r) => ({
    head: resources[r].name,
    cell: (t: Tenant) => <Usage of={t} resource={r} />,
  })),
  { head: 'Adoptions', cell: (t) => [...new Set(t.adoptions?.map((a) => a.phase))].join(', ') },
]

function Usage({ of, resource }: { of: Tenant; resource: Resource }) {
  const { format } = resources[resource]
  const [used, limit, share] = [of.used[resource], limitOf(of, resource), shareOf(of, resource)]
  return (
    <span class="quota">
      {used === undefined ? '–' : format(used)}
      {limit > 0 && ' '}
      {limit > 0 && <span class="soft">of {format(limit)}</span>}
      {limit > 0 && used !== undefined && <Meter share={share} tone={shareTone(share)} />}
    </span>
  )
}

function Detail({ of }: { of: Tenant }) {
  const { prefix, load } = of
  const facts = {
    Prefix: <KeyText text={prefix} />,
    Users: of.users?.join(', ') ?? 'none',
    History: `readable from revision ${count(Math.max(1, num(of.floor)))}`,
    ...(load && {
      Traffic: `${size(load.bytes)}/s, ${rate(load.events)} watch events/s, ${rate(load.rejected)} rejected requests/s`,
    }),
  }
  return (
    <div class="panel">
      <p class="links">
        <KeysLink prefix={prefix} />
        <Link to="ranges" params={{ search: prefix }}>
          ranges
        </Link>
        <Link to="heat" params={{ key: prefix, end: keyText(prefixEnd(keyBytes(prefix))) }}>
          heat
        </Link>
      </p>
      <dl class="facts">
        {Object.entries(facts).map(([name, value]) => (
          <div key={name}>
            <dt class="soft">{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
      <dl class="tiles">
        {allResources.map((r) => (
          <div key={r}>
            <dt class="soft">{resources[r].name}</dt>
            <dd>
              <Usage of={of} resource={r} />
            </dd>
          </div>
        ))}
      </dl>
      {!!of.full && (
        <p>
          Raise the limit with <code>pontoon tenant set</code>, or delete keys. Size includes history until it is compacted.
        </p>
      )}
      {of.tenant?.deleting && (
        <p>
          If <code>pontoon tenant delete</code> was interrupted, run it again.
        </p>
      )}
      {of.adoptions && (
        <Table
          name={`Adoptions of ${of.label}`}
          rows={of.adoptions}
          id={(a) => a.name ?? ''}
          columns={[
            { head: 'Adoption', cell: (a) => a.name },
            { head: 'Source', cell: (a) => <bdi>{a.source}</bdi> },
            { head: 'Phase', cell: (a) => a.phase },
            { head: 'Last error', cell: (a) => (a.error ? <bdi class="bad">{a.error}</bdi> : 'none') },
          ]}
        />
      )}
    </div>
  )
}
