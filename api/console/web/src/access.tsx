// Where users without the root role begin, and what they see in place of data that their roles do not permit.

import { useEffect } from 'preact/hooks'
import { admin, call, identity } from './api'
import { type Bytes, compare, fromBase64, keyText, toBase64 } from './bytes'
import { isOperator, keylessRoles, mayHaveKeys, usePoll } from './data'
import { below, isPrefix, isSingleKey, type Permission, readableSpans, type Span, zero } from './grants'
import { href, rootScreens, route } from './route'
import type { KeyChild, KeysResponse, RangeResponse } from './types'

/** The keys that the user may read. Undefined: all of them, or only the cluster knows. */
async function readable(signal: AbortSignal): Promise<Span[] | undefined> {
  const me = identity.value
  if (!me?.roles || me.roles.includes('root')) return undefined
  const stored = me.roles.filter((role) => !keylessRoles.includes(role)) // a built-in role cannot be looked up
  const roles = await Promise.all(stored.map((role) => call<{ perm?: Permission[] }>('v3/auth/role/get', { role }, signal)))
  return readableSpans(
    roles.flatMap((role) => role.perm ?? []),
    me.namespace,
  )
}

/** Lists a page of the keys under a prefix. If the user may read only some of them, it lists those, and is `partial`. */
export async function listKeys(
  prefix: Bytes,
  after: string | undefined,
  limit: number,
  signal: AbortSignal,
): Promise<KeysResponse & { partial?: boolean }> {
  const all = await readable(signal)
  const spans = all && below(prefix, all)
  if (!spans || spans.some((span) => isPrefix(span) && span.start.length === prefix.length))
    return admin<KeysResponse>('keys', { prefix: toBase64(prefix), after, limit }, signal)
  const first = fromBase64(after)
  const found = await Promise.all(spans.map((span) => entriesOf(span, first, limit + 1, signal)))
  const distinct = new Map(found.flat().map((child) => [`${child.key} ${child.directory}`, child]))
  const children = [...distinct.values()]
    .filter((child) => compare(fromBase64(child.key), first) >= 0)
    .sort((a, b) => compare(fromBase64(a.key), fromBase64(b.key)))
  return { children: children.slice(0, limit), next: children[limit]?.key, partial: true }
}

/** A permission for a prefix or a key is one entry. Any other has an entry for each of its keys, from `first` on. */
async function entriesOf(span: Span, first: Bytes, limit: number, signal: AbortSignal): Promise<KeyChild[]> {
  if (isPrefix(span)) return [{ key: toBase64(span.start), directory: true }]
  if (isSingleKey(span)) return [{ key: toBase64(span.start) }]
  const start = [span.start, first, zero].reduce((a, b) => (compare(a, b) > 0 ? a : b))
  const isPast = compare(span.end, zero) > 0 && compare(start, span.end) >= 0
  if (isPast) return []
  const body = { key: toBase64(start), range_end: toBase64(span.end), keys_only: true, limit }
  const { kvs = [] } = await call<RangeResponse>('v3/kv/range', body, signal)
  return kvs.map(({ key }) => ({ key }))
}

/** Leads to the user's keys: to their prefix, if they have just one. */
export function Home() {
  const { data: spans = [], at, error } = usePoll('home', readable)
  useEffect(() => {
    if (at === 0 && !error) return
    const only = spans.length === 1 ? spans[0] : undefined
    location.replace(href('keys', { prefix: only && isPrefix(only) ? keyText(only.start) : '' }))
  }, [at, error])
  return <p class="soft loading">Loading…</p>
}

export function Denied() {
  const { screen } = route.value
  const { name, namespace } = identity.value ?? {}
  return (
    <section class="panel denied" aria-label="Permission denied">
      <h2>{name ? `User ${name}` : 'This user'} cannot view this</h2>
      {screen === 'keys' ? (
        <p>Your roles do not permit reading these keys.</p>
      ) : namespace?.length ? (
        <p>This page is about the whole cluster. A tenant can view only its own keys.</p>
      ) : rootScreens.includes(screen) ? (
        <p>
          This page shows keys from the whole cluster, so it requires the root role{isOperator() ? '' : ' or pontoon:operator'}.
        </p>
      ) : (
        <>
          <p>This page requires the root role or the read-only role pontoon:viewer. An administrator can grant it:</p>
          <p>
            <code>etcdctl user grant-role {name ?? 'USER'} pontoon:viewer</code>
          </p>
        </>
      )}
      {mayHaveKeys() && (
        <p>
          You can browse <a href={href('keys')}>your keys</a>.
        </p>
      )}
    </section>
  )
}
