// One node: its addresses, its use of the machine, and its ranges.

import { useRef } from 'preact/hooks'
import { admin } from '../api'
import { overview, usePoll } from '../data'
import { cpuUsed, diskShare, diskTone, labels, nameOf, rangeTone, toneOf } from '../health'
import { AsOf, Lacks, Link, Missing, Table, Tile } from '../parts'
import { count, duration, micros, num, percent, plural, rate, size } from '../text'
import type { MemoryResponse, NodeOverview, ProcessUsage, RangesResponse } from '../types'
import { StopVerdict, stateOf } from './nodechange'
import { RangeLink, Why } from './plan'
import { rangeColumns } from './ranges'
import { Faults } from './zones'

export function NodePage({ n, children }: { n: NodeOverview; children: preact.ComponentChildren }) {
  const { node } = n.standing
  const data = overview.value.data
  const roles = [node.id === data?.sequencer && 'sequencer', node.id === data?.leader && 'placement leader']
  const facts = {
    ID: BigInt(node.id).toString(16),
    'Client URLs': node.client_urls?.join(', ') || 'unknown',
    'Peer URLs': node.peer_urls?.join(', ') || 'unknown',
    Labels: labels(n),
    Version: n.version || 'unknown',
  }
  return (
    <div class="overview">
      <div class="head">
        <h1>Node {nameOf(n)}</h1>
        <span class={`pill ${toneOf(n)}`}>{n.state}</span>
        {roles.filter(Boolean).map((role) => (
          <span key={role} class="pill soft">
            {role}
          </span>
        ))}
      </div>
      <AsOf of={overview.value}>
        <Link to="nodes">all nodes</Link>
        {children}
      </AsOf>
      <Missing of={overview.value} />
      <Faults n={n} />
      {stateOf(n) === 'NODE_DRAINING' && <StopVerdict n={n} />}
      <Usage n={n} />
      <div class="cards">
        <dl class="card facts">
          {Object.entries(facts).map(([name, value]) => (
            <div key={name}>
              <dt class="soft">{name}</dt>
              <dd>{value}</dd>
            </div>
          ))}
        </dl>
        <section class="card" aria-label="Placement">
          <h2>Placement</h2>
          <Why node={node.id} />
        </section>
      </div>
      <NodeRanges name={nameOf(n)} />
    </div>
  )
}

function Usage({ n }: { n: NodeOverview }) {
  const { standing } = n
  const last = useRef<ProcessUsage>(undefined)
  const polled = usePoll(
    `process ${standing.node.id} ${standing.live}`,
    async (s) => {
      const answer = standing.live ? await admin<MemoryResponse>('memory', { node: standing.node.id }, s) : {}
      const process = answer.nodes?.find((m) => m.node === standing.node.id)?.process
      const used = process && cpuUsed(process, last.current)
      last.current = process
      return { process, used, errors: answer.errors }
    },
    2000,
  )
  const { process, used, errors } = (!polled.error && polled.data) || {}
  const share = diskShare(standing)
  const served = (perSecond: number | undefined) => (standing.live ? `${rate(perSecond)}/s` : 'unknown')
  const p99 = (us: string | undefined) => num(us) > 0 && `p99 ${micros(us)}`
  return (
    <>
      {polled.error && <Missing of={polled} />}
      <Lacks lines={errors} />
      <dl class="tiles">
        <Tile name="CPU" value={used === undefined ? 'unknown' : percent(used / num(process?.cpus))}>
          {used !== undefined && `${used.toFixed(2)} of ${plural(num(process?.cpus), 'CPU')}`}
        </Tile>
        <Tile name="Memory" value={process?.resident_bytes ? size(process.resident_bytes) : 'unknown'}>
          {process?.resident_bytes && 'resident'}
        </Tile>
        <Tile name="Disk usage" value={share === undefined ? 'unknown' : percent(share)} tone={diskTone(n)}>
          {share !== undefined && `${size(standing.free_bytes)} free, ${size(n.used_bytes)} on disk`}
        </Tile>
        <Tile name="Uptime" value={process ? duration(process.uptime_ms) : 'unknown'} />
        <Tile name="Replicas" value={count(standing.replicas)}>
          {`${plural(num(standing.leaders), 'leader')}, ${size(standing.bytes)} of data`}
        </Tile>
        <Tile name="Client writes" value={served(n.rates?.writes)}>
          {p99(n.rates?.write_p99_us)}
        </Tile>
        <Tile name="Client reads" value={served(n.rates?.reads)}>
          {p99(n.rates?.read_p99_us)}
        </Tile>
      </dl>
    </>
  )
}

const rangesShown = 20

function NodeRanges({ name }: { name: string }) {
  const body = { search: name, order: 'LOAD', limit: rangesShown }
  const ranges = usePoll(`ranges of ${name}`, (s) => admin<RangesResponse>('ranges', body, s), 5000)
  return (
    <section aria-label="Ranges">
      <h2>Ranges, busiest first</h2>
      <Missing of={ranges} />
      {ranges.data && (
        <Table
          name={`Ranges of ${name}`}
          rows={ranges.data.ranges ?? []}
          id={(r) => r.range.id}
          empty="The node has no replicas."
          tone={rangeTone}
          columns={[{ head: 'ID', kind: 'num', cell: (r) => <RangeLink id={r.range.id} /> }, ...rangeColumns()]}
        />
      )}
      {num(ranges.data?.total) > rangesShown && (
        <p class="pages">
          <Link to="ranges" params={{ search: name }}>
            all {count(ranges.data?.total)} ranges
          </Link>
        </p>
      )}
    </section>
  )
}
