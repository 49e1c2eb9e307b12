// Judgments that the overview derives from the cluster's response.

import { num, plural } from './text'
import type {
  BackupLocation,
  DomainTolerance,
  NodeOverview,
  NodeStanding,
  OverviewResponse,
  Problem,
  ProcessUsage,
  RangeRow,
  RuleStatus,
  RuleTolerance,
} from './types'

export type Tone = 'good' | 'warn' | 'bad'

export const nameOf = (n: NodeOverview): string => n.standing.node.name || BigInt(n.standing.node.id).toString(16)

/** The nodes that have not been removed, by name. */
export const members = (data: OverviewResponse): NodeOverview[] =>
  (data.nodes ?? [])
    .filter((n) => n.standing.node.state !== 'NODE_GONE')
    .sort((a, b) => nameOf(a).localeCompare(nameOf(b), 'en', { numeric: true }))

/** The used fraction of a node's disk, or undefined if the node has not reported it. */
export function diskShare(n: NodeStanding): number | undefined {
  const all = num(n.capacity_bytes)
  return all > 0 ? 1 - num(n.free_bytes) / all : undefined
}

export const diskTone = (n: NodeOverview): Tone | undefined => (n.full ? 'bad' : n.nearly_full ? 'warn' : undefined)

export function toneOf(n: NodeOverview): Tone {
  if (!n.standing.live || n.full) return 'bad'
  return n.slow || n.broken_links?.length || (n.standing.node.state ?? 'NODE_UP') !== 'NODE_UP' ? 'warn' : 'good'
}

export const labels = (n: NodeOverview): string =>
  Object.entries(n.standing.node.labels ?? {})
    .map(([k, v]) => `${k}=${v}`)
    .sort()
    .join(' ') || 'none'

/** The CPUs that a process has used since an earlier reading, or else since it started. */
export function cpuUsed(now: ProcessUsage, earlier: ProcessUsage | undefined): number {
  const since = earlier && num(earlier.uptime_ms) < num(now.uptime_ms) ? earlier : {}
  return Math.max(0, num(now.cpu_ms) - num(since.cpu_ms)) / Math.max(1, num(now.uptime_ms) - num(since.uptime_ms))
}

/** A range with a problem still serves if it has a leader. The server names none for a range that has lost quorum. */
export const rangeTone = (r: RangeRow): Tone | undefined => (!r.problem ? undefined : r.leader ? 'warn' : 'bad')

export const ruleTone = (r: RuleStatus): Tone => (r.unmet ? 'bad' : r.state === 'met' ? 'good' : 'warn')

/** Says whether the cluster survives the loss of a zone, rack or other failure domain. */
export function domainText({ label, fatal = [], tolerated = [] }: DomainTolerance): string {
  if (fatal.length === 0) return `or any one ${label}`
  if (tolerated.length === 0) return `no ${label}`
  return `not ${label} ${fatal.slice(0, 3).join(', ')}${fatal.length > 3 ? ` or ${fatal.length - 3} more` : ''}`
}

/** The replicas that keys have: one number, or the span over all rules. */
export function replicasText(data: OverviewResponse): string | undefined {
  const counts = data.fault_tolerance?.rules?.map((r) => num(r.replicas)) ?? []
  if (counts.length < 2) return data.replication_factor ? `replication factor ${data.replication_factor}` : undefined
  const [least, most] = [Math.min(...counts), Math.max(...counts)]
  return least === most ? plural(most, 'replica') : `${least} to ${most} replicas, by rule`
}

/** The keys without a rule of their own, then the rules from the weakest to the strongest. */
export function weakestFirst(rules: RuleTolerance[]): RuleTolerance[] {
  const safe = (r: RuleTolerance) => Number(!r.tolerance?.domains?.some((d) => d.fatal?.length))
  const rank = (r: RuleTolerance) => (r.prefix ? 2 * num(r.tolerance?.nodes) + safe(r) : -1)
  return rules.toSorted((a, b) => rank(a) - rank(b))
}

/** Conditions that need attention although the cluster reports no problem for them. */
export function warnings(data: OverviewResponse): Problem[] {
  const alarms = (data.alarms ?? []).map((a) => ({ text: `alarm ${a}`, remedy: 'see etcdctl alarm list' }))
  return [...alarms, ...(data.warnings ?? [])]
}

/** The headline. It is green only if the response is current and complete, and nothing needs attention. */
export function verdict(data: OverviewResponse, stale: boolean): { tone: Tone; text: string } {
  if (stale) return { tone: 'warn', text: 'Status unknown: showing the last response' }
  if (data.problems?.length) return { tone: 'bad', text: data.verdict ?? '' }
  const n = warnings(data).length
  if (n > 0) return { tone: 'warn', text: n === 1 ? '1 warning' : `${n} warnings` }
  if (data.errors?.length) return { tone: 'warn', text: 'No problems found, but the status is incomplete' }
  return { tone: data.paused?.length || data.small ? 'warn' : 'good', text: data.verdict ?? '' }
}

/** Groups the members by their zone label. Nodes without one come last, under ''. */
export function zones(data: OverviewResponse): [string, NodeOverview[]][] {
  const out = new Map<string, NodeOverview[]>()
  for (const n of members(data)) {
    const zone = n.standing.node.labels?.zone ?? ''
    out.set(zone, [...(out.get(zone) ?? []), n])
  }
  return [...out].sort(([a], [b]) => Number(a === '') - Number(b === '') || a.localeCompare(b, 'en', { numeric: true }))
}

export function backupState(l: BackupLocation): { tone: Tone; text: string } {
  if (l.error) return { tone: 'bad', text: 'Failing' }
  if (l.overdue) return { tone: 'bad', text: 'Overdue' }
  if (num(l.last_unix_ms) === 0) return { tone: 'warn', text: l.running ? 'Running' : 'Pending' }
  return num(l.every_seconds) > 0 ? { tone: 'good', text: 'On schedule' } : { tone: 'warn', text: 'Manual' }
}
