// The keys as a tree.

import { useState } from 'preact/hooks'
import { listKeys } from '../access'
import { type Bytes, fromBase64, keyBytes, keyText, toBase64 } from '../bytes'
import { usePoll } from '../data'
import { AsOf, KeyText, Missing, Pages } from '../parts'
import { go, href, route } from '../route'
import { num, size } from '../text'
import type { KeyChild } from '../types'
import { Value } from './value'

const pageSize = 100
const slash = 47

export function Keys() {
  const { prefix = '', after, key: chosen } = route.value.params
  const keys = usePoll(`keys ${prefix} ${after}`, (s) => listKeys(keyBytes(prefix), after, pageSize, s))
  const data = keys.data
  const isWholeKey = data?.children?.some((c) => !c.directory && c.key === toBase64(keyBytes(prefix)))
  const key = chosen ?? (isWholeKey ? prefix : undefined)
  const [refreshes, setRefreshes] = useState(0)
  const refresh = () => {
    keys.reload()
    setRefreshes(refreshes + 1)
  }
  return (
    <>
      <h1 class="unseen">Keys</h1>
      <Crumbs prefix={prefix} />
      <AsOf of={keys}>
        {num(data?.bytes) > 0 && <span>about {size(data?.bytes)}</span>}
        <button type="button" class="link" onClick={refresh}>
          Refresh
        </button>
      </AsOf>
      <Missing of={keys} />
      <div class={`keys ${key === undefined ? '' : 'chosen'}`}>
        {data && (
          <div>
            {data.children?.length ? (
              <ul class="tree" aria-label="Keys">
                {data.children.map((c) => (
                  <Child key={`${c.key} ${c.directory}`} of={c} prefix={keyBytes(prefix)} now={key} sized={!data.partial} />
                ))}
              </ul>
            ) : (
              !data.partial && <p class="soft">{prefix ? 'No keys have this prefix.' : 'There are no keys.'}</p>
            )}
            {data.partial && <p class="soft">Only what your roles permit you to read is listed.</p>}
          </div>
        )}
        {key !== undefined && <Value key={key} name={key} refreshes={refreshes} />}
      </div>
      <Pages now={after} next={data?.next} to={(after) => href('keys', { prefix, after })} />
    </>
  )
}

/** The way from the first key to a prefix. Each part is a link; the field takes any prefix. */
function Crumbs({ prefix }: { prefix: string }) {
  const bytes = keyBytes(prefix)
  const parts: [Bytes, Bytes][] = []
  for (let from = 0, i = 0; i < bytes.length; i++) {
    if (bytes[i] === slash || i === bytes.length - 1) {
      parts.push([bytes.subarray(from, i + 1), bytes.subarray(0, i + 1)])
      from = i + 1
    }
  }
  return (
    <div class="bar">
      <nav class="crumbs" aria-label="Path">
        <a href={href('keys')}>all keys</a>
        {parts.map(([part, whole]) => (
          <a key={keyText(whole)} href={href('keys', { prefix: keyText(whole) })}>
            <KeyText text={keyText(part)} />
          </a>
        ))}
      </nav>
      <form
        onSubmit={(e) => {
          e.preventDefault()
          go('keys', { prefix: String(new FormData(e.currentTarget).get('prefix')) })
        }}
      >
        <input
          key={prefix}
          name="prefix"
          class="key"
          defaultValue={prefix}
          placeholder="prefix"
          aria-label="Prefix"
          autocomplete="off"
          spellcheck={false}
        />
      </form>
    </div>
  )
}

function Child({ of, prefix, now, sized }: { of: KeyChild; prefix: Bytes; now: string | undefined; sized: boolean }) {
  const bytes = fromBase64(of.key)
  const text = keyText(bytes)
  const to = of.directory
    ? href('keys', { prefix: text })
    : href('keys', { ...route.value.params, key: text, rev: undefined, base: undefined })
  return (
    <li>
      <a href={to} aria-current={text === now ? 'true' : undefined}>
        <span aria-hidden="true">{of.directory ? '▸' : ''}</span>
        <KeyText text={keyText(bytes.subarray(prefix.length)) || text} />
        {sized && <span class="num soft">{of.directory ? `~${size(of.bytes)}` : size(of.bytes)}</span>}
      </a>
    </li>
  )
}
