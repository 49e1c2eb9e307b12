// Where users without a role for the cluster begin, and what they see in place of data that their roles do not permit.

import { useEffect } from 'preact/hooks'
import { admin, call, denied, rolesOf, session, user } from './api'
import { fromBase64, keyText } from './bytes'
import { isOperator, usePoll } from './data'
import { href, rootScreens, route } from './route'
import type { KeysResponse } from './types'

interface Permission {
  permType?: 'WRITE' | 'READWRITE'
  key?: string
  range_end?: string
}

/** A user's permissions to read. */
async function readable(name: string, signal: AbortSignal): Promise<Permission[]> {
  const roles = await rolesOf(name, signal)
  const permissions = await Promise.all(
    // A built-in role cannot be looked up, and has no keys.
    roles.map((role) => call<{ perm?: Permission[] }>('v3/auth/role/get', { role }, signal).catch(() => ({ perm: [] }))),
  )
  return permissions.flatMap((r): Permission[] => r.perm ?? []).filter((p) => p.permType !== 'WRITE')
}

async function permitted(request: Promise<unknown>): Promise<boolean> {
  try {
    await request
    return true
  } catch (e) {
    if ((e as Error).message === denied) return false
    throw e
  }
}

interface Access {
  /** The user is known to belong to a tenant. */
  tenant: boolean
  keys: { text: string; to?: string }[]
}

/**
 * Finds the keys that a user can browse. Roles have full keys, but a tenant's requests omit its prefix, which only root can
 * look up. So a tenant is recognized by a read whose outcome differs from what its roles say.
 */
async function accessOf(name: string | undefined, signal: AbortSignal): Promise<Access> {
  const permissions = name ? await readable(name, signal) : []
  const bounded = permissions.filter((p) => fromBase64(p.key).some((byte) => byte > 0))
  if (await permitted(admin('keys', { limit: 1 }, signal)))
    return { tenant: !!name && bounded.length === permissions.length, keys: [{ text: 'all your keys', to: href('keys') }] }
  const key = bounded[0]?.key
  const tenant = !!key && !(await permitted(call('v3/kv/range', { key, count_only: true }, signal)))
  const keys = permissions.map((p) => {
    const text = keyText(fromBase64(p.key))
    return tenant ? { text } : { text, to: href('keys', p.range_end ? { prefix: text } : { prefix: text, key: text }) }
  })
  return { tenant, keys: [...new Map(keys.map((k) => [k.text, k])).values()].slice(0, 20) }
}

/**
 * The prefix at which a user's keys begin: the first that their roles grant. A tenant's requests omit its prefix, so it
 * finds nothing there, and begins at the top.
 */
async function homePrefix(name: string | undefined, signal: AbortSignal): Promise<string> {
  const permissions = name ? await readable(name, signal) : []
  const prefix = permissions.find((p) => p.range_end)?.key
  if (!prefix) return ''
  const { children } = await admin<KeysResponse>('keys', { prefix, limit: 1 }, signal)
  return children?.length ? keyText(fromBase64(prefix)) : ''
}

/** Leads to the user's keys. */
export function Home() {
  const name = user.value?.name ?? session.value.user
  const { data: prefix, at, error } = usePoll(`home ${name}`, (s) => homePrefix(name, s))
  useEffect(() => {
    if (at > 0 || error) location.replace(href('keys', { prefix }))
  }, [at, error])
  return <p class="soft loading">Loading…</p>
}

export function Denied() {
  const { screen } = route.value
  const name = user.value?.name ?? session.value.user
  const access = usePoll(`access ${name}`, (s) => accessOf(name, s))
  const { tenant, keys = [] } = access.data ?? {}
  const checked = !!(access.data ?? access.error)
  const rootOnly = rootScreens.includes(screen)
  return (
    <section class="panel denied" aria-label="Permission denied">
      <h2>{name ? `User ${name}` : 'This user'} cannot view this</h2>
      {screen === 'keys' && <p>Listing a prefix requires read permission on all of its keys.</p>}
      {screen !== 'keys' && tenant && <p>This page is about the whole cluster. A tenant can view only its own keys.</p>}
      {rootOnly && checked && !tenant && (
        <p>
          This page shows keys from the whole cluster, so it requires the root role{isOperator() ? '' : ' or pontoon:operator'}.
        </p>
      )}
      {screen !== 'keys' && !rootOnly && checked && !tenant && (
        <>
          <p>
            This page requires the root role or the read-only role pontoon:viewer. Unless you belong to a tenant, an administrator
            can grant it:
          </p>
          <p>
            <code>etcdctl user grant-role {name ?? 'USER'} pontoon:viewer</code>
          </p>
        </>
      )}
      {keys.length > 0 && (
        <>
          {keys[0]?.to ? (
            <p>You can browse:</p>
          ) : (
            <p>
              To browse these keys, enter them under <a href={href('keys')}>Keys</a> without your tenant's prefix:
            </p>
          )}
          <ul>
            {keys.map(({ text, to }) => {
              const key = <bdi class="key">{text}</bdi>
              return <li key={text}>{to ? <a href={to}>{key}</a> : key}</li>
            })}
          </ul>
        </>
      )}
    </section>
  )
}
