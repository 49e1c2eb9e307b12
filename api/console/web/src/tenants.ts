// A tenant's usage and state, and the orders in which tenants are listed.

import { fromBase64, keyText } from './bytes'
import type { Tone } from './health'
import { count, num, percent, rate, size } from './text'
import type { TenantLimits, TenantListResponse, TenantStatus } from './types'

export type Resource = keyof TenantLimits

export const resources: Record<Resource, { name: string; format: (n: number) => string }> = {
  bytes: { name: 'Size', format: size },
  keys: { name: 'Keys', format: count },
  leases: { name: 'Leases', format: count },
  writes: { name: 'Writes/s', format: rate },
  reads: { name: 'Reads/s', format: rate },
  watchers: { name: 'Watchers', format: count },
  connections: { name: 'Connections', format: count },
}

export const allResources = Object.keys(resources) as Resource[]

export interface Tenant extends TenantStatus {
  label: string
  prefix: string
  /** Unknown values are absent. */
  used: Partial<Record<Resource, number>>
}

export function tenantsOf(list: TenantListResponse): Tenant[] {
  // The server omits the load of an idle tenant, but also a load that it failed to read.
  const loadKnown = !list.errors?.some((e) => e.startsWith('failed to read the load'))
  return (list.tenants ?? []).map((t) => {
    const { writes, reads, watchers, connections } = t.load ?? {}
    const used = {
      ...(t.measured && { bytes: num(t.bytes), keys: num(t.keys) }),
      ...(num(t.leases) >= 0 && { leases: num(t.leases) }),
      ...(loadKnown && { writes: num(writes), reads: num(reads), watchers: num(watchers), connections: num(connections) }),
    }
    return { ...t, label: t.label ?? '', prefix: keyText(fromBase64(t.tenant?.prefix)), used }
  })
}

export const limitOf = (t: Tenant, r: Resource): number => num(t.limits?.[r])

/** The used fraction of a quota, or 0 if there is no quota or the usage is unknown. */
export const shareOf = (t: Tenant, r: Resource): number => (limitOf(t, r) > 0 ? num(t.used[r]) / limitOf(t, r) : 0)

const nearlyFull = 0.8

export const shareTone = (share: number): Tone | undefined => (share >= 1 ? 'bad' : share >= nearlyFull ? 'warn' : undefined)

const fullest = (t: Tenant): Resource => allResources.reduce((a, b) => (shareOf(t, b) > shareOf(t, a) ? b : a))

/** The most urgent fact about a tenant. It has a tone if it needs attention. */
export function stateOf(t: Tenant): { text: string; tone?: Tone } {
  if (t.tenant?.deleting) return { text: 'deleting', tone: 'warn' }
  if (t.unavailable_ranges?.length) return { text: 'unavailable', tone: 'bad' }
  if (t.full) return { text: t.full === 1 ? 'full: no new keys' : 'full: only deletes', tone: 'bad' }
  if (shareOf(t, 'leases') >= 1) return { text: 'full: no new leases', tone: 'bad' }
  if (t.adoptions?.some((a) => a.error)) return { text: 'adoption failing', tone: 'bad' }
  const resource = fullest(t)
  const tone = shareTone(shareOf(t, resource))
  if (tone) return { text: `${resource} at ${percent(shareOf(t, resource))}`, tone }
  if (t.load?.rejected) return { text: 'requests rejected', tone: 'warn' }
  if (!t.users?.length) return { text: 'no users', tone: 'warn' }
  const unverified = t.ranges_unknown || !t.limits || allResources.some((r) => limitOf(t, r) > 0 && t.used[r] === undefined)
  return { text: unverified ? 'unknown' : 'ok' }
}

export const activeAdoptions = (t: Tenant) => (t.adoptions ?? []).filter((a) => a.phase !== 'done')

const urgency = { good: 0, warn: 2, bad: 4 }

const weights = {
  // The default order ignores small changes of usage, so that rows stay in place between polls.
  state: (t: Tenant) => urgency[stateOf(t).tone ?? 'good'] + Math.sign(activeAdoptions(t).length),
  name: () => 0,
  quota: (t: Tenant) => shareOf(t, fullest(t)),
  size: (t: Tenant) => t.used.bytes ?? -1,
  load: (t: Tenant) => num(t.used.writes) + num(t.used.reads),
  leases: (t: Tenant) => num(t.used.leases),
}

export const orders = Object.keys(weights) as (keyof typeof weights)[]

const names = new Intl.Collator('en', { numeric: true })

/** Returns the tenants whose name, prefix, user or adoption contains a text, in an order. */
export function select(all: Tenant[], search: string, order: keyof typeof weights): Tenant[] {
  const wanted = search.trim().toLowerCase()
  const texts = (t: Tenant) => [t.label, t.prefix, ...(t.users ?? []), ...(t.adoptions ?? []).map((a) => a.name ?? '')]
  return all
    .filter((t) => texts(t).some((text) => text.toLowerCase().includes(wanted)))
    .map((t) => ({ t, weight: weights[order](t) }))
    .sort((a, b) => b.weight - a.weight || names.compare(a.t.label, b.t.label))
    .map(({ t }) => t)
}
