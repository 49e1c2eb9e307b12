// The list of nodes.

import { nodeName, nodeOf, overview } from '../data'
import { diskShare, diskTone, labels } from '../health'
import { Acts, AsOf, Link, Meter, Missing, Table } from '../parts'
import { change, go, route } from '../route'
import { micros, percent, plural, rate, size } from '../text'
import type { NodeOverview } from '../types'
import { NodePage } from './node'
import { NodeChange, StopVerdict, stateOf } from './nodechange'
import { Why } from './plan'
import { Faults } from './zones'

export function Nodes() {
  const polled = overview.value
  const { node, do: act, all } = route.value.params
  const nodes = polled.data?.nodes ?? []
  const shown = nodes
    .filter((n) => all || stateOf(n) !== 'NODE_GONE' || n.standing.node.id === node) // its dialog shows the removal
    .sort((a, b) => nodeName(a.standing.node.id).localeCompare(nodeName(b.standing.node.id), 'en', { numeric: true }))
  const open = (id: string) => (to: string | undefined) => change({ node: to && id, do: to }, true)
  const chosen = act ? undefined : nodeOf(node)
  if (chosen) {
    return (
      <NodePage key={node} n={chosen}>
        <Acts now={undefined} acts={actsOf(chosen).filter((a) => a !== 'why')} open={(to) => go('nodes', { node, do: to })} />
      </NodePage>
    )
  }
  return (
    <>
      <h1>Nodes</h1>
      <AsOf of={polled}>
        {polled.data && <span>{plural(shown.length, 'node')}</span>}
        {polled.data?.leaders?.text && <span>Leaders are {polled.data.leaders.text}</span>}
      </AsOf>
      {(polled.error || !polled.data) && <Missing of={polled} />}
      {polled.data && (
        <Table
          name="Nodes"
          rows={shown}
          id={(n) => n.standing.node.id}
          tone={(n) => !n.standing.live && stateOf(n) !== 'NODE_GONE' && 'bad'}
          columns={[
            {
              head: 'Node',
              cell: (n) => (
                <Link to="nodes" params={{ node: n.standing.node.id }}>
                  <b>{nodeName(n.standing.node.id)}</b>
                </Link>
              ),
            },
            {
              head: 'State',
              cell: (n) => (
                <>
                  {n.state}
                  <Faults n={n} />
                </>
              ),
            },
            { head: 'Labels', cell: (n) => labels(n) },
            { head: 'Leaders', cell: (n) => String(n.standing.leaders ?? 0), kind: 'num' },
            { head: 'Replicas', cell: (n) => String(n.standing.replicas ?? 0), kind: 'num' },
            { head: 'Disk usage', cell: (n) => <Disk of={n} />, kind: 'num' },
            { head: 'Writes/s', cell: (n) => (n.standing.live ? rate(n.standing.writes) : '–'), kind: 'num' },
            { head: 'Reads/s', cell: (n) => (n.standing.live ? rate(n.standing.reads) : '–'), kind: 'num' },
            { head: 'CPU', cell: ({ standing: s }) => (s.live && s.used_cpus ? percent(s.used_cpus) : '–'), kind: 'num' },
            { head: 'Latency', cell: ({ standing: s }) => (s.live && s.response_us ? micros(s.response_us) : '–'), kind: 'num' },
            { head: 'Version', cell: (n) => n.version?.split('+')[0] || 'unknown' },
            {
              head: 'Actions',
              kind: 'acts',
              cell: (n) => (
                <Acts now={node === n.standing.node.id ? act : undefined} acts={actsOf(n)} open={open(n.standing.node.id)} />
              ),
            },
          ]}
          detail={(n) =>
            node === n.standing.node.id ? (
              <div class="panel">
                {act === 'why' ? (
                  <Why node={node} />
                ) : (
                  <NodeChange key={act} n={n} act={act} close={() => open(node)(undefined)} />
                )}
              </div>
            ) : (
              stateOf(n) === 'NODE_DRAINING' && <StopVerdict n={n} />
            )
          }
        />
      )}
    </>
  )
}

function Disk({ of }: { of: NodeOverview }) {
  const share = diskShare(of.standing)
  if (share === undefined) return <>unknown</>
  return (
    <span class="disk" title={`of ${size(of.standing.capacity_bytes)}`}>
      <Meter share={share} tone={diskTone(of)} />
      {percent(share)}
    </span>
  )
}

function actsOf(n: NodeOverview): string[] {
  switch (stateOf(n)) {
    case 'NODE_GONE':
      return []
    case 'NODE_UP':
      return n.standing.live ? ['drain', 'decommission', 'why'] : ['remove', 'why']
  }
  return n.standing.live ? ['undrain', 'why'] : ['undrain', 'remove', 'why']
}
