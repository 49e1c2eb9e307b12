// The nodes, and how to take one out of service.

import { admin } from '../api'
import { nodeName, nodeOf, overview } from '../data'
import { diskShare, diskTone, labels } from '../health'
import { Acts, AsOf, Change, Link, Meter, Missing, type Proposal, Table } from '../parts'
import { change, go, route } from '../route'
import { num, percent, plural, rate, size } from '../text'
import type { NodeOverview, NodeState, PlanReply } from '../types'
import { NodePage } from './node'
import { Why } from './plan'
import { Faults } from './zones'

const stateOf = (n: NodeOverview): NodeState => n.standing.node.state ?? 'NODE_UP'

export function Nodes() {
  const polled = overview.value
  const { node, do: act, all } = route.value.params
  const nodes = polled.data?.nodes ?? []
  const shown = nodes
    .filter((n) => all || stateOf(n) !== 'NODE_GONE')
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
            { head: 'Writes/s', cell: (n) => (n.standing.live ? rate(n.rates?.writes ?? n.standing.writes) : '–'), kind: 'num' },
            { head: 'Reads/s', cell: (n) => (n.standing.live ? rate(n.rates?.reads ?? n.standing.reads) : '–'), kind: 'num' },
            { head: 'Version', cell: (n) => n.version || 'unknown' },
            {
              head: 'Actions',
              kind: 'acts',
              cell: (n) => (
                <Acts now={node === n.standing.node.id ? act : undefined} acts={actsOf(n)} open={open(n.standing.node.id)} />
              ),
            },
          ]}
          detail={(n) =>
            node === n.standing.node.id && (
              <div class="panel">
                <Detail n={n} act={act} close={() => open(n.standing.node.id)(undefined)} />
              </div>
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

/** What each act wants of a node. */
const changes: Record<
  string,
  { state: NodeState; title: (name: string) => string; done: (name: string) => string; severe?: boolean }
> = {
  drain: {
    state: 'NODE_DRAINING',
    title: (n) => `Drain ${n}`,
    done: (n) => `${n} is draining. You can stop it once it has no leaders.`,
  },
  decommission: {
    state: 'NODE_LEAVING',
    title: (n) => `Decommission ${n}`,
    done: (n) => `${n} is decommissioning. Until its last replica has moved, undrain cancels that.`,
    severe: true,
  },
  remove: {
    state: 'NODE_GONE',
    title: (n) => `Remove ${n} permanently`,
    done: (n) => `${n} was removed from the cluster.`,
    severe: true,
  },
  undrain: { state: 'NODE_UP', title: (n) => `Undrain ${n}`, done: (n) => `${n} is back in service.` },
}

function Detail({ n, act = '', close }: { n: NodeOverview; act: string | undefined; close: () => void }) {
  const r = n.standing.node
  const name = nodeName(r.id)
  const wanted = changes[act]
  if (act === 'why') return <Why node={r.id} />
  if (!wanted) return null
  return (
    <Change
      key={act}
      title={wanted.title(name)}
      verb={act.charAt(0).toUpperCase() + act.slice(1)}
      typed={wanted.severe ? name : undefined}
      severe={wanted.severe}
      fields={r.id}
      close={close}
      done={overview.value.reload}
      look={() => want(r.id, wanted.state, wanted.done(name))}
    />
  )
}

/** Asks placement what a state of a node would mean, then sets it. */
async function want(node: string, state: NodeState, done: string): Promise<Proposal> {
  const plan = await admin<PlanReply>('plan', { suppose: { node, state } })
  const lines = plan.says ?? []
  if (state === 'NODE_DRAINING' && num(plan.tolerance) === 0) {
    lines.push(`Do not stop ${nodeName(node)} now: the cluster cannot tolerate another node failure.`)
  }
  return {
    lines,
    run: async () => {
      await admin('node/state', { node, state })
      return done
    },
  }
}
