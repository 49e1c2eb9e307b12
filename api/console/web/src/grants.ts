// The keys that a user's roles let it read.

import { type Bytes, compare, fromBase64, join, prefixEnd } from './bytes'

export interface Permission {
  permType?: 'WRITE' | 'READWRITE'
  key?: string
  range_end?: string
}

/** The keys from `start` up to `end`. As in etcd, an end of one zero byte means no end. */
export interface Span {
  start: Bytes
  end: Bytes
}

export const zero = Uint8Array.of(0)
const isOpen = (end: Bytes) => compare(end, zero) === 0

export const spanOfPrefix = (prefix: Bytes): Span => ({ start: prefix, end: prefixEnd(prefix) })
export const isPrefix = (span: Span): boolean => compare(span.end, prefixEnd(span.start)) === 0
export const isSingleKey = (span: Span): boolean => compare(span.end, join(span.start, zero)) === 0

/** The parts of spans that have a prefix. */
export function below(prefix: Bytes, spans: Span[]): Span[] {
  const limit = prefixEnd(prefix)
  return spans
    .map(({ start, end }) => ({
      start: compare(start, prefix) > 0 ? start : prefix,
      end: isOpen(limit) || (!isOpen(end) && compare(end, limit) < 0) ? end : limit,
    }))
    .filter(({ start, end }) => isOpen(end) || compare(start, end) < 0)
}

/** The readable keys, as the user names them. Roles have full keys, but a tenant's requests omit its namespace. */
export function readableSpans(permissions: Permission[], namespace: Bytes): Span[] {
  const full = permissions
    .filter((p) => p.permType !== 'WRITE')
    .map((p) => {
      const start = fromBase64(p.key)
      return { start, end: p.range_end ? fromBase64(p.range_end) : join(start, zero) }
    })
  return below(namespace, full).map(({ start, end }) => {
    const own = start.subarray(namespace.length)
    const reachesEnd = compare(end, prefixEnd(namespace)) === 0
    return {
      start: compare(own, zero) === 0 ? new Uint8Array() : own, // keys are never empty, so both mean the first key
      end: reachesEnd ? zero : end.subarray(namespace.length),
    }
  })
}
