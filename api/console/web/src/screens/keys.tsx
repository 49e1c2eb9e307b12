// The keys as a tree.

import { useState } from 'preact/hooks'
import { admin } from '../api'
import { type Bytes, fromBase64, keyBytes, keyText, toBase64 } from '../bytes'
import { usePoll } from '../data'
import { AsOf, KeyText, Missing } from '../parts'
import { change, href, route } from '../route'
import { num, size } from '../text'
import type { KeysResponse as Data, KeyChild } from '../types'
import { Value } from './value'

const pageSize = 100
const slash = 47

export function Keys() {
  const { prefix = '', after, key } = route.value.params
  const keys = usePoll(`keys ${prefix} ${after}`, (s) =>
    admin<Data>('keys', { prefix: toBase64(keyBytes(prefix)), after, limit: pageSize }, s),
  )
  const data = keys.data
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
                  <Child key={c.key} of={c} prefix={keyBytes(prefix)} now={key} />
                ))}
              </ul>
            ) : (
              <p class="soft">{prefix ? 'No keys have this prefix.' : 'There are no keys.'}</p>
            )}
            <nav class="pages" aria-label="Pages">
              {after && <a href={href('keys', { prefix })}>first {pageSize}</a>}
              {data.next && <a href={href('keys', { prefix, after: data.next })}>next {pageSize}</a>}
            </nav>
          </div>
        )}
        {key !== undefined && <Value key={key} name={key} refreshes={refreshes} />}
      </div>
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
          change({
            prefix: String(new FormData(e.currentTarget).get('prefix')),
            after: undefined,
            key: undefined,
            rev: undefined,
          })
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

function Child({ of, prefix, now }: { of: KeyChild; prefix: Bytes; now: string | undefined }) {
  const bytes = fromBase64(of.key)
  const text = keyText(bytes)
  const to = of.directory ? href('keys', { prefix: text }) : href('keys', { ...route.value.params, key: text, rev: undefined })
  return (
    <li>
      <a href={to} aria-current={text === now ? 'true' : undefined}>
        <span aria-hidden="true">{of.directory ? '▸' : ''}</span>
        <KeyText text={keyText(bytes.subarray(prefix.length)) || 'the prefix itself'} />
        <span class="num soft">{of.directory ? `~${size(of.bytes)}` : size(of.bytes)}</span>
      </a>
    </li>
  )
}
