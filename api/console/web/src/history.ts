// The revisions of a key, and when a revision was.

import { admin, call, compacted, stream, userSignal } from './api'
import { type Bytes, toBase64 } from './bytes'
import { num } from './text'
import type { HeatResponse, KeyValue, RangeResponse } from './types'

export interface Revision {
  revision: string
  version: string
  deleted?: boolean
}

/** The key at a revision ("": now), or undefined if it did not exist. */
export async function keyAt(
  key: Bytes,
  revision: string,
  valueToo: boolean,
  signal?: AbortSignal,
): Promise<KeyValue | undefined> {
  const body = { key: toBase64(key), ...(revision && { revision }), keys_only: !valueToo }
  return (await call<RangeResponse>('v3/kv/range', body, signal)).kvs?.[0]
}

/** Like keyAt, but also finds the key's newest revision if the cluster has been compacted since it was written. */
export async function revisionOf(key: Bytes, revision: string, valueToo: boolean, signal: AbortSignal) {
  try {
    return await keyAt(key, revision, valueToo, signal)
  } catch (e) {
    if ((e as Error).message !== compacted) throw e
    const newest = await keyAt(key, '', valueToo, signal)
    if (newest?.mod_revision !== revision) throw e
    return newest
  }
}

export const older = (revision: string | undefined) => String(BigInt(revision ?? 0) - 1n)

export interface Found {
  revisions: Revision[]
  /** The oldest of them that a read has found. */
  last?: KeyValue
  /** Why there are no older ones. */
  end?: string
}

/** The revisions before one, the newest first: `most` of them, or until the key was created. */
export async function before(key: Bytes, from: KeyValue, most: number): Promise<Found> {
  const revisions: Revision[] = []
  let last = from
  try {
    while (revisions.length < most && num(last.version) > 1) {
      const next = await keyAt(key, older(last.mod_revision), false)
      if (!next) break
      revisions.push({ revision: next.mod_revision ?? '', version: next.version ?? '' })
      last = next
    }
  } catch (e) {
    const { message } = e as Error
    return { revisions, last, end: message === compacted ? 'Older revisions have been compacted.' : message }
  }
  return { revisions, last }
}

interface WatchAnswer {
  canceled?: boolean
  compact_revision?: string
  cancel_reason?: string
  events?: { type?: 'DELETE'; kv: KeyValue }[]
}

const livesMax = 500
const all = 'No older revisions since the last compaction.'

/**
 * What became of the key before it was created at a revision ("": it does not exist now), the newest first. A read
 * cannot see over the time in which a key did not exist, but a watch from the oldest revision on can.
 */
export async function livesBefore(key: Bytes, created: string): Promise<Found> {
  const end = new AbortController()
  // Nothing says that a watch has caught up. So without a last event, a pause is the end.
  const limit = created ? 15_000 : 2000
  let timer = setTimeout(() => end.abort(), limit)
  let floor = '1'
  const out: Revision[] = []
  const found = (why: string): Found => ({ revisions: out.reverse().slice(0, livesMax), end: why })
  try {
    for (;;) {
      const create = { key: toBase64(key), start_revision: floor }
      for await (const r of stream<WatchAnswer>('v3/watch', { create_request: create }, end.signal)) {
        clearTimeout(timer)
        timer = setTimeout(() => end.abort(), limit)
        if (r.canceled) {
          if (num(r.compact_revision) <= num(floor)) return found(r.cancel_reason ?? 'The watch was canceled.')
          floor = r.compact_revision ?? floor
          break
        }
        for (const e of r.events ?? []) {
          if (created && num(e.kv.mod_revision) >= num(created)) return found(all)
          out.push({ revision: e.kv.mod_revision ?? '', version: e.kv.version ?? '', deleted: e.type === 'DELETE' })
        }
      }
    }
  } catch (e) {
    if (!end.signal.aborted) throw e
    return found(created ? 'The search timed out; there may be older revisions.' : all)
  } finally {
    clearTimeout(timer)
    end.abort()
  }
}

type TimeOf = (revision: string) => number | undefined
const timesFor = 300_000
const known = userSignal<{ at: number; times: Promise<TimeOf> } | undefined>(undefined)

/** Times of revisions, from the columns of the heat map. */
export function times(): Promise<TimeOf> {
  if (!known.value || Date.now() - known.value.at > timesFor) {
    known.value = { at: Date.now(), times: readTimes() }
    known.value.times.catch(() => (known.value = undefined))
  }
  return known.value.times
}

async function readTimes(): Promise<TimeOf> {
  const now = Math.floor(Date.now() / 1000)
  const ask = (from: number) => admin<HeatResponse>('heat', { rows: 1, columns: 256, from_unix: String(now - from) })
  const columns = [...((await ask(14 * 86_400)).columns ?? []), ...((await ask(7200)).columns ?? [])]
    .filter((c) => num(c.revision) > 0)
    .sort((a, b) => num(a.revision) - num(b.revision))
  return (revision) => {
    const first = columns.find((c) => num(c.revision) >= num(revision))
    return first && first !== columns[0] ? num(first.from_unix) * 1000 : undefined
  }
}
