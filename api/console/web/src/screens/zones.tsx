// The overview's map of nodes by zone.

import { nodeName } from '../data'
import { diskShare, diskTone, nameOf, toneOf, zones } from '../health'
import { Link, Meter } from '../parts'
import { count, duration, num, percent, plural, size } from '../text'
import type { NodeOverview, OverviewResponse } from '../types'

/** The Nodes page lists the rest. */
const nodesPerZone = 8

export function Zones({ data }: { data: OverviewResponse }) {
  const fatal = data.fault_tolerance?.domains?.find((d) => d.label === 'zone')?.fatal
  return (
    <section class="zones" aria-label="Nodes by zone">
      {zones(data).map(([zone, nodes]) => {
        const total = (of: 'replicas' | 'leaders') => nodes.reduce((sum, n) => sum + num(n.standing[of]), 0)
        const healthy = (n: NodeOverview) => Number(toneOf(n) === 'good' && !diskTone(n))
        const shown =
          nodes.length > nodesPerZone ? nodes.toSorted((a, b) => healthy(a) - healthy(b)).slice(0, nodesPerZone) : nodes
        return (
          <div class="card zone" key={zone}>
            <h2>
              {zone ? `Zone ${zone}` : 'No zone'}{' '}
              <span class="soft">
                {plural(total('replicas'), 'replica')}, {plural(total('leaders'), 'leader')}
              </span>
            </h2>
            {fatal?.includes(zone) && <p class="warn">Losing this zone would cost quorum.</p>}
            <ul>
              {shown.map((n) => (
                <Node key={n.standing.node.id} n={n} sequencer={n.standing.node.id === data.sequencer} />
              ))}
            </ul>
            {nodes.length > shown.length && <Link to="nodes">{plural(nodes.length - shown.length, 'more node')}</Link>}
          </div>
        )
      })}
    </section>
  )
}

function Node({ n, sequencer }: { n: NodeOverview; sequencer: boolean }) {
  const share = n.standing.live ? diskShare(n.standing) : undefined
  return (
    <li class="node">
      <div class="head">
        <Link to="nodes" params={{ node: n.standing.node.id }}>
          {nameOf(n)}
        </Link>
        <span class={`pill ${toneOf(n)}`}>{n.state}</span>
        {sequencer && <span class="pill soft">sequencer</span>}
        <span class="counts">
          <b>{count(n.standing.replicas)}</b> {n.standing.replicas === 1 ? 'replica' : 'replicas'},{' '}
          <b>{count(n.standing.leaders)}</b> {n.standing.leaders === 1 ? 'leader' : 'leaders'}
        </span>
      </div>
      {share !== undefined && (
        <div class="usage soft">
          <Meter share={share} tone={diskTone(n)} />
          <span class={diskTone(n)}>
            disk {percent(share)}
            {n.full && ', full'}
          </span>
          <span>{size(n.standing.bytes)} of data</span>
        </div>
      )}
      <Faults n={n} />
    </li>
  )
}

/** What is wrong with a live node. */
export function Faults({ n }: { n: NodeOverview }) {
  return (
    <>
      {n.slow && <p class="warn">Slow: {n.slow}</p>}
      {n.broken_links?.map((l) => (
        <p key={l.node} class={l.via ? 'warn' : 'bad'}>
          Link to {nodeName(l.node)} broken for {duration(l.broken_ms)},{' '}
          {l.via ? `relayed through ${nodeName(l.via)}` : 'no relay'}
        </p>
      ))}
    </>
  )
}
