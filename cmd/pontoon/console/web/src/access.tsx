// What a user sees in place of data that their roles do not permit.

import { call, session, user } from './api'
import { fromBase64, keyText } from './bytes'
import { usePoll } from './data'
import { href, rootScreens, route } from './route'

interface Permission {
  permType?: 'WRITE' | 'READWRITE'
  key?: string
  range_end?: string
}

/** The keys and prefixes that a user may read. Any user may look up their own roles. */
async function readable(name: string, signal: AbortSignal): Promise<{ text: string; to: string }[]> {
  const { roles = [] } = await call<{ roles?: string[] }>('v3/auth/user/get', { name }, signal)
  const permissions = await Promise.all(
    // A built-in role cannot be looked up, and has no keys.
    roles.map((role) => call<{ perm?: Permission[] }>('v3/auth/role/get', { role }, signal).catch(() => ({ perm: [] }))),
  )
  const links = permissions
    .flatMap((r): Permission[] => r.perm ?? [])
    .filter((p) => p.permType !== 'WRITE')
    .map((p) => {
      const text = keyText(fromBase64(p.key))
      return { text, to: href('keys', p.range_end ? { prefix: text } : { prefix: text, key: text }) }
    })
  return [...new Map(links.map((l) => [l.to, l])).values()].slice(0, 20)
}

export function Denied() {
  const { screen } = route.value
  const name = user.value?.name ?? session.value.user
  const keys = usePoll(`readable ${name}`, async (s) => (name ? readable(name, s) : []))
  const rootOnly = rootScreens.includes(screen)
  return (
    <section class="panel denied" aria-label="Permission denied">
      <h2>{name ? `User ${name}` : 'This user'} cannot view this</h2>
      {screen === 'keys' && <p>Listing a prefix requires read permission on all of its keys.</p>}
      {rootOnly && <p>This page shows keys from the whole cluster, so it requires the root role.</p>}
      {screen !== 'keys' && !rootOnly && (
        <>
          <p>This page requires the root role or the read-only role pontoon:viewer. An administrator can grant it:</p>
          <p>
            <code>etcdctl user grant-role {name ?? 'USER'} pontoon:viewer</code>
          </p>
        </>
      )}
      {!!keys.data?.length && (
        <>
          <p>You can browse these keys:</p>
          <ul>
            {keys.data.map((k) => (
              <li key={k.to}>
                <a href={k.to}>
                  <bdi class="key">{k.text}</bdi>
                </a>
              </li>
            ))}
          </ul>
        </>
      )}
    </section>
  )
}
