// The first page: health, key figures, load, nodes by zone, and background work.

import type { ComponentChildren } from 'preact'
import { Chart, type Series } from '../chart'
import { isReadOnly, isViewer, nodeName, overview, samples } from '../data'
import {
  backupState,
  diskShare,
  diskTone,
  domainText,
  members,
  nameOf,
  replicasText,
  type Tone,
  verdict,
  warnings,
} from '../health'
import { Ago, AsOf, Lacks, Link, Missing, Prose, Tile } from '../parts'
import { compactRate, count, duration, latency, micros, num, percent, plural, rate, size, time } from '../text'
import type { OverviewResponse as Data, Problem } from '../types'
import { Progress } from './plan'
import { ToleranceByRule } from './rules'
import { Zones } from './zones'

const throughput: Series[] = [
  { name: 'Writes', of: (r) => num(r.writes) },
  { name: 'Reads', of: (r) => num(r.reads) },
  { name: 'Watch events', of: (r) => num(r.events) },
]
const latencies: Series[] = [
  { name: 'Writes', of: (r) => num(r.write_p99_us) / 1000 || null },
  { name: 'Reads', of: (r) => num(r.read_p99_us) / 1000 || null },
]

export function Overview() {
  const polled = overview.value
  const data = polled.data
  return (
    <div class="overview">
      <h1 class="unseen">Overview</h1>
      <Missing of={polled} />
      {data && (
        <>
          {/* Responses are slow during an outage, when its problems are still the best headline. */}
          <Health data={data} stale={!!polled.error || (!!polled.stale && !data.problems?.length)} />
          <Lacks lines={data.errors} />
          <Tiles data={data} />
          <div class="charts">
            <Chart name="Throughput" series={throughput} samples={samples.value} format={(v) => `${compactRate(v)}/s`} />
            <Chart name="Latency (p99, slowest node)" series={latencies} samples={samples.value} format={latency} />
          </div>
          <ToleranceByRule of={data.fault_tolerance} />
          <Zones data={data} />
          <div class="cards">
            <Backups data={data} />
            <Rebalancing data={data} />
            <Events data={data} />
          </div>
        </>
      )}
    </div>
  )
}

const marks: Record<Tone, string> = { good: '✔', warn: '▲', bad: '✖' }

function Health({ data, stale }: { data: Data; stale: boolean }) {
  const { tone, text } = verdict(data, stale)
  const versions = [...new Set(members(data).flatMap((n) => n.version || []))].sort()
  return (
    <>
      <div class="headline">
        <p class={`state ${tone}`} role="status">
          <span aria-hidden="true">{marks[tone]} </span>
          {text}
        </p>
        <AsOf of={overview.value}>
          <span>
            Cluster <code>{BigInt(data.cluster_id ?? 0).toString(16)}</code>
          </span>
          <span class={versions.length > 1 ? 'warn' : undefined}>
            {versions.length > 1 ? 'Mixed versions' : 'Version'} {versions.join(', ') || 'unknown'}
          </span>
          <span>Revision {num(data.leader) > 0 ? count(data.revision) : 'unknown'}</span>
          <span>
            {num(data.leader) > 0
              ? `Placement leader ${nodeName(data.leader)}`
              : `No placement leader: showing the local view of ${nodeName(data.node)}`}
          </span>
        </AsOf>
      </div>
      <Findings name="Problems" all={data.problems} />
      <Findings name="Warnings" all={warnings(data)} />
      <Findings name="Advice" all={data.advice} />
    </>
  )
}

function Findings({ name, all }: { name: string; all: Problem[] | undefined }) {
  if (!all?.length) return null
  return (
    <section class={`findings ${name.toLowerCase()}`} aria-label={name}>
      <h2>{name}</h2>
      <ul>
        {all.map((p) => (
          <li key={p.text} class={p.severe ? 'severe' : ''}>
            <span>
              <Prose text={p.text} />
            </span>
            {p.remedy && (
              <span class="soft">
                <Prose text={p.remedy} />
              </span>
            )}
            <Links of={p} />
          </li>
        ))}
      </ul>
    </section>
  )
}

function Links({ of }: { of: Problem }) {
  return (
    <span class="links">
      {num(of.node) > 0 && (
        <Link to="nodes" params={{ node: of.node, do: 'why' }}>
          {nodeName(of.node)}
        </Link>
      )}
      {of.kind === 'quota-full' && !isViewer() && <Link to="tenants">tenants</Link>}
      {of.ranges?.slice(0, 3).map((id) => (
        <Link key={id} to="ranges" params={{ search: id, range: id }}>
          range {id}
        </Link>
      ))}
      {num(of.ranges_total) > 3 && (
        <Link to="ranges" params={{ order: 'problems' }}>
          all {count(of.ranges_total)}
        </Link>
      )}
    </span>
  )
}

function Tiles({ data }: { data: Data }) {
  const nodes = members(data)
  const live = nodes.filter((n) => n.standing.live)
  const down = nodes.length - live.length
  const slow = live.filter((n) => n.slow).length
  const troubled = (kind: string) => num(data.problems?.find((p) => p.kind === kind)?.ranges_total)
  const unavailable = troubled('range-no-majority') + troubled('range-no-leader')
  const fullest = live.toSorted((a, b) => num(diskShare(b.standing)) - num(diskShare(a.standing)))[0]
  const share = fullest && diskShare(fullest.standing)
  const rates = num(data.leader) > 0 ? (data.rates ?? {}) : undefined
  const perSecond = (n: number | undefined) => (rates ? `${rate(n)}/s` : 'unknown')
  const p99 = (us: string | undefined) => num(us) > 0 && `p99 ${micros(us)}`
  return (
    <dl class="tiles">
      <Tile name="Live nodes" value={`${live.length} of ${nodes.length}`} tone={down > 0 ? 'bad' : slow > 0 && 'warn'}>
        {[down > 0 && `${down} down`, slow > 0 && `${slow} slow`].filter(Boolean).join(', ') || 'all reachable'}
      </Tile>
      <Tile
        name="Tolerates losing"
        value={plural(num(data.may_fail), 'node')}
        tone={!data.may_fail && (data.small || !data.problems?.length ? 'warn' : 'bad')}
      >
        {data.fault_tolerance?.domains?.map((d) => (
          <div key={d.label} class={d.fatal?.length ? 'warn' : undefined}>
            {domainText(d)}
          </div>
        ))}
        {replicasText(data)}
      </Tile>
      <Tile name="Ranges" value={count(data.ranges)} tone={unavailable > 0 && 'bad'}>
        {unavailable > 0
          ? `${count(unavailable)} unavailable`
          : plural(
              nodes.reduce((sum, n) => sum + num(n.standing.replicas), 0),
              'replica',
            )}
      </Tile>
      <Tile name="Disk usage" value={share === undefined ? 'unknown' : percent(share)} tone={fullest && diskTone(fullest)}>
        {fullest && share !== undefined && `${nameOf(fullest)}, ${size(fullest.standing.free_bytes)} free`}
        {num(data.full_in_seconds) > 0 && `; a disk fills in ${duration(num(data.full_in_seconds) * 1000)}`}
      </Tile>
      <Tile name="Writes" value={perSecond(rates?.writes)}>
        {p99(rates?.write_p99_us)}
      </Tile>
      <Tile name="Reads" value={perSecond(rates?.reads)}>
        {p99(rates?.read_p99_us)}
      </Tile>
      <Tile name="Watch events" value={perSecond(rates?.events)}>
        {rates && (num(rates.event_late_ms) > 0 ? `max lag ${duration(rates.event_late_ms)}` : 'no lag')}
      </Tile>
    </dl>
  )
}

function Card({ name, children }: { name: string; children: ComponentChildren }) {
  return (
    <section class="card" aria-label={name}>
      <h2>{name}</h2>
      {children}
    </section>
  )
}

function Backups({ data }: { data: Data }) {
  const locations = data.backups?.locations ?? []
  const snapshot = num(data.backups?.last_snapshot_unix_ms)
  return (
    <Card name="Backups and history">
      {!data.backups && <p class="soft">The backup state is unknown.</p>}
      {data.backups && locations.length === 0 && (
        <p>
          No backups are scheduled. Set them up with <code>pontoon backup schedule</code>.
        </p>
      )}
      {locations.map((l) => (
        <div key={l.location} class="backup">
          <div class="head">
            <span class={`pill ${backupState(l).tone}`}>{backupState(l).text}</span>
            {num(l.every_seconds) > 0 && <span>every {duration(num(l.every_seconds) * 1000)}</span>}
            {l.running && <span class="soft">in progress</span>}
          </div>
          <p class="key">{l.location}</p>
          {num(l.last_unix_ms) > 0 && (
            <p class="soft">
              Last backup <Ago at={num(l.last_unix_ms)} />, revision {count(l.last_revision)},{' '}
              {l.encrypted ? 'encrypted' : 'unencrypted'}
            </p>
          )}
          {l.error && <p class="bad">{l.error}</p>}
        </div>
      ))}
      {snapshot > 0 && (
        <p>
          Last snapshot <Ago at={snapshot} />
        </p>
      )}
      <p>History: {data.compaction?.text ?? 'unknown'}</p>
    </Card>
  )
}

function Rebalancing({ data }: { data: Data }) {
  const { next = [], under_way: steps = [] } = data
  return (
    <Card name="Rebalancing">
      {data.rebalancing ? (
        <Progress of={data.rebalancing} />
      ) : (
        next.length === 0 && steps.length === 0 && <p>Nothing is in progress or pending.</p>
      )}
      {steps.slice(0, 3).map((s) => (
        <p key={`${s.range_id} ${s.kind}`}>
          <Prose text={s.text} />{' '}
          <span class="soft">
            ({num(s.total_bytes) > 0 && `${percent(num(s.done_bytes) / num(s.total_bytes))}, `}
            {duration(s.since_ms)})
          </span>
        </p>
      ))}
      {steps.length > 3 && (
        <p>
          <Link to="plan">{steps.length - 3} more in progress</Link>
        </p>
      )}
      {next.map((n) => (
        <p key={n.text}>
          {num(n.in_ms) > 0 && <b>In {duration(n.in_ms)}: </b>}
          <Prose text={n.text} />
          {num(n.takes_ms) > 0 && <span class="soft"> (takes about {duration(n.takes_ms)})</span>}
        </p>
      ))}
      {data.paused?.map((p) => (
        <p key={p.scheduler} class="warn">
          {p.text}{' '}
          {!isReadOnly() && (
            <Link to="plan" params={{ do: 'resume' }}>
              resume
            </Link>
          )}
        </p>
      ))}
      {data.leaders?.text && <p class="soft">Leaders are {data.leaders.text}.</p>}
    </Card>
  )
}

function Events({ data }: { data: Data }) {
  const events = (data.events ?? []).slice(0, 8)
  return (
    <Card name="Recent events">
      {events.length === 0 && <p class="soft">No recent events.</p>}
      <ul class="events">
        {events.map((e) => (
          <li key={`${e.time_unix_ms} ${e.text}`}>
            <time class="soft">{time(num(e.time_unix_ms), false)}</time>{' '}
            <span>
              <Prose text={e.text} />
            </span>
          </li>
        ))}
      </ul>
    </Card>
  )
}
