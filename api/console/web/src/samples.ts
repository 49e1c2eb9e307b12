// The time series behind the overview's charts.

import { num } from './text'
import type { OverviewResponse, Rates } from './types'

export interface Sample {
  at: number
  /** Absent: unknown, which a chart shows as a gap. */
  rates?: Rates
}

const keptFor = 10 * 60_000
const gapAfter = 20_000

/**
 * Adds a response that arrived at `at`. The placement leader's history fills the time since the previous
 * response, which is long when the page has just opened or was hidden.
 */
export function record(old: Sample[], data: OverviewResponse, at: number): Sample[] {
  const since = old.at(-1)?.at ?? 0
  if (at <= since) return old
  const history = at - since > gapAfter ? (data.history ?? []) : []
  const missed = history.map((s) => ({ at: at - num(s.age_ms), rates: s.rates ?? {} })).filter((s) => s.at > since && s.at < at)
  // Without a placement leader there are no node reports: the rates are unknown, not zero.
  const now: Sample = num(data.leader) > 0 ? { at, rates: data.rates ?? {} } : { at }
  const out = [...old]
  for (const s of [...missed, now]) {
    const last = out.at(-1)
    if (last && s.at - last.at > gapAfter) out.push({ at: last.at + 1 })
    out.push(s)
  }
  return out.filter((s) => at - s.at <= keptFor)
}
