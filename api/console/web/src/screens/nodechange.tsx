// Draining, undraining and removing a node. Whether that is safe is for the server to say: this only shows its verdict.

import { useState } from 'preact/hooks'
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

const changedTo: Record<NodeState, string> = {
  NODE_UP: 'undrained',
  NODE_DRAINING: 'drained',
  NODE_LEAVING: 'decommissioned',
  NODE_GONE: 'removed',
}

/** What has become of a node since its state was set. */
function Outcome({ n, act }: { n: NodeOverview; act: Act }) {
  const name = nodeName(n.standing.node.id)
  const [accepted] = useState(Date.now)
  const isKnown = overview.value.at >= accepted
  if (stateOf(n) === 'NODE_GONE') return <p class="good">{name} was removed from the cluster.</p>
  if (isKnown && stateOf(n) !== act.state) return <p class="warn">{`${name} was ${changedTo[stateOf(n)]} in the meantime.`}</p>
  if (act.state === 'NODE_DRAINING') return <StopVerdict n={n} />
  if (act.state !== 'NODE_UP' || !isKnown || overview.value.stale) return <p class="good">{act.accepted(name)}</p>
  if (n.standing.live) return <p class="good">{name} is back in service.</p>
  return <p class="warn">{name} is no longer drained, but it is still unreachable.</p>
}

/** With the grace of a poll, a verdict lasts 3 s. */
const verdictEvery = 1000

/** Says whether a draining node can be stopped now. */
export function StopVerdict({ n }: { n: NodeOverview }) {
  const node = n.standing.node.id
  const name = nodeName(node)
  const { live } = n.standing
  const read = async (signal: AbortSignal) => (live ? verdictOn({ node, state: 'NODE_DRAINING' }, signal) : undefined)
  const { data: verdict, error, stale } = usePoll(`drain ${node} ${live}`, read, verdictEvery)
  const obstacle = error ?? verdict?.refusal
  if (!live) return <p>{name} is unreachable. Undrain it when it is back.</p>
  if (obstacle) return <Sentences lines={[`Do not stop ${name} now.`, sentence(obstacle)]} tone="error" />
  if (stale) return <p class="warn">Do not stop {name} now: the cluster has not confirmed in time that it is safe.</p>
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
