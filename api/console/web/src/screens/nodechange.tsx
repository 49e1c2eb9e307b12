// Draining, undraining and removing a node. Whether that is safe is for the server to say: this only shows its verdict.

import { admin } from '../api'
import { Change, type Proposal, Sentences } from '../change'
import { nodeName, overview, usePoll } from '../data'
import { num, plural, sentence } from '../text'
import type { NodeOverview, NodeState, NodeVerdict, PlanReply } from '../types'

export const stateOf = (n: NodeOverview): NodeState => n.standing.node.state ?? 'NODE_UP'

interface Act {
  state: NodeState
  title: (name: string) => string
  /** What is true as soon as the server has accepted the request. */
  accepted: (name: string) => string
  severe?: boolean
}

const acts: Record<string, Act> = {
  drain: { state: 'NODE_DRAINING', title: (n) => `Drain ${n}`, accepted: (n) => `${n} is draining.` },
  undrain: { state: 'NODE_UP', title: (n) => `Undrain ${n}`, accepted: (n) => `${n} is no longer drained.` },
  decommission: {
    state: 'NODE_LEAVING',
    title: (n) => `Decommission ${n}`,
    accepted: (n) => `${n} is decommissioning. Until its last replica has moved, undrain cancels that.`,
    severe: true,
  },
  remove: {
    state: 'NODE_GONE',
    title: (n) => `Remove ${n} permanently`,
    accepted: (n) => `${n} was removed from the cluster.`,
    severe: true,
  },
}

export function NodeChange({ n, act = '', close }: { n: NodeOverview; act: string | undefined; close: () => void }) {
  const wanted = acts[act]
  if (!wanted) return null
  const { id } = n.standing.node
  const name = nodeName(id)
  return (
    <Change
      title={wanted.title(name)}
      verb={sentence(act)}
      typed={wanted.severe ? name : undefined}
      severe={wanted.severe}
      fields={id}
      close={close}
      done={overview.value.reload}
      look={() => propose(id, wanted)}
      outcome={<Outcome n={n} act={wanted} />}
    />
  )
}

async function verdictOn(suppose: { node: string; state: NodeState }, signal?: AbortSignal): Promise<NodeVerdict> {
  const { verdict } = await admin<PlanReply>('plan', { suppose }, signal)
  return verdict ?? { refusal: 'this node runs a release that does not check the change; use `pontoon node` instead' }
}

async function propose(node: string, act: Act): Promise<Proposal> {
  const request = { node, state: act.state }
  const verdict = await verdictOn(request)
  const run = async () => {
    await admin('node/state', request) // the server checks again
    return act.accepted(nodeName(node))
  }
  return { lines: verdict.effects ?? [], warnings: verdict.warnings, refusal: verdict.refusal, run }
}

/** What has become of a node since its state was set. */
function Outcome({ n, act }: { n: NodeOverview; act: Act }) {
  const name = nodeName(n.standing.node.id)
  if (stateOf(n) === 'NODE_GONE') return <p class="good">{name} was removed from the cluster.</p>
  if (act.state === 'NODE_DRAINING') return <Draining n={n} />
  if (act.state !== 'NODE_UP') return <p class="good">{act.accepted(name)}</p>
  if (n.standing.live) return <p class="good">{name} is back in service.</p>
  return <p class="warn">{name} is no longer drained, but it is still unreachable.</p>
}

/** Says whether a draining node can be stopped, for as long as the dialog is open. */
function Draining({ n }: { n: NodeOverview }) {
  const node = n.standing.node.id
  const name = nodeName(node)
  const read = (signal: AbortSignal) => verdictOn({ node, state: 'NODE_DRAINING' }, signal)
  const { data: verdict, error } = usePoll(`drain ${node}`, read, 2000)
  const obstacle = error ?? verdict?.refusal
  if (!n.standing.live) return <p>{name} is unreachable. Undrain it when it is back.</p>
  if (obstacle) return <Sentences lines={[`Do not stop ${name} now.`, sentence(obstacle)]} tone="error" />
  if (!verdict?.safe_to_stop) {
    const leaders = num(verdict?.leaders)
    return (
      <p>
        Do not stop {name} yet: {leaders > 0 ? `it still leads ${plural(leaders, 'range')}` : 'it is not known to be drained'}.
      </p>
    )
  }
  return (
    <>
      <p class={verdict.warnings ? undefined : 'good'}>{name} is drained and safe to stop.</p>
      <Sentences lines={verdict.warnings} tone="warn" />
    </>
  )
}
