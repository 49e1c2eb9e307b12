// Parts that several screens use.

import { useSignal } from '@preact/signals'
import { type ComponentChildren, Fragment } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { Denied } from './access'
import { compacted, denied } from './api'
import { type Bytes, boundText, fromBase64, keyText, leaseText } from './bytes'
import { isReadOnly, isRoot, mayHaveKeys, type Polled } from './data'
import type { Tone } from './health'
import { href, type Params, type Screen } from './route'
import { count, duration, time } from './text'

/** A link to a screen. */
export function Link(p: { to: Screen; params?: Params; title?: string; class?: string; children?: ComponentChildren }) {
  // Following the link would only leave a refused request in the audit log.
  if (p.to === 'keys' && !mayHaveKeys()) return <span title={p.title}>{p.children}</span>
  return (
    <a href={href(p.to, p.params)} title={p.title} class={p.class}>
      {p.children}
    </a>
  )
}

/** The link "keys" of a list of links. A user without keys does not get it. */
export function KeysLink({ prefix }: { prefix: string }) {
  return mayHaveKeys() ? (
    <Link to="keys" params={{ prefix }}>
      keys
    </Link>
  ) : null
}

/** Text that may have keys or values. Spaces that could be overlooked are marked: runs of them, and those at either end. */
export function Exact({ text }: { text: string }) {
  const parts = text.split(/( {2,}|^ | $)/m)
  return (
    <>
      {parts.map((part, i) =>
        i % 2 ? (
          <span key={i} class="spaces">
            {part}
          </span>
        ) : (
          part
        ),
      )}
    </>
  )
}

/** The text of a key, or of a part of one. */
export function KeyText({ text }: { text: string }) {
  return (
    <bdi class="key">
      <Exact text={text} />
    </bdi>
  )
}

/** A key, with escapes for what cannot be seen. */
export function Key({ of }: { of: Bytes | string | undefined }) {
  const text = keyText(typeof of === 'string' || of === undefined ? fromBase64(of) : of)
  return text === '' ? <span class="soft">first key</span> : <KeyText text={text} />
}

/** A key that links to its value. */
export function KeyLink({ of }: { of: Bytes }) {
  const prefix = keyText(of.subarray(0, of.lastIndexOf(47) + 1))
  return (
    <Link to="keys" params={{ prefix, key: keyText(of) }}>
      <Key of={of} />
    </Link>
  )
}

/** A lease's ID. It links to the lease for root, who may list all leases. */
export function LeaseLink({ id }: { id: string }) {
  const text = <span class="key">{leaseText(id)}</span>
  return isRoot() ? (
    <Link to="activity" params={{ view: 'leases', lease: id }}>
      {text}
    </Link>
  ) : (
    text
  )
}

const itemsAtFirst = 3
const itemsAtOnce = 500

/** Items on lines of their own: the first few, and more on request. */
export function Lines<T>({ of = [], item }: { of: T[] | undefined; item: (of: T) => ComponentChildren }) {
  const [shown, setShown] = useState(itemsAtFirst)
  return (
    <ul>
      {of.slice(0, shown).map((one, i) => (
        <li key={i}>{item(one)}</li>
      ))}
      {of.length > shown && (
        <li>
          <button type="button" class="link" onClick={() => setShown(shown + itemsAtOnce)}>
            {count(of.length - shown)} more
          </button>
        </li>
      )}
    </ul>
  )
}

/** A bound of a range, from its descriptor. For the end, `after` is the start. */
export function Bound({ of, after }: { of: string | undefined; after?: string }) {
  if (!of) return <span class="soft">–</span> // the placement group has no keys
  return <KeyText text={boundText(fromBase64(of), after ? fromBase64(after) : undefined)} />
}

/** The time since something, which goes on while nothing is read. */
export function Ago({ at }: { at: number }) {
  const [now, setNow] = useState(Date.now())
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 1000)
    return () => clearInterval(timer)
  }, [])
  const past = Math.max(0, now - at)
  return (
    <time dateTime={new Date(at).toISOString()}>
      {past < 1500 ? 'just now' : `${duration(Math.floor(past / 1000) * 1000)} ago`}
    </time>
  )
}

/** Says of when the data is, and why there is no newer one. */
export function AsOf({ of, children }: { of: Polled<unknown>; children?: ComponentChildren }) {
  return (
    <p class="asof">
      {of.at > 0 && (
        <span class={of.stale ? 'warn' : undefined}>
          {of.stale ? 'Out of date: updated' : 'Updated'} <Ago at={of.at} /> ({time(of.at)})
        </span>
      )}
      {children}
    </p>
  )
}

/** What is shown in place of data: an error, or that it is being read. */
export function Missing({ of }: { of: Polled<unknown> }) {
  if (of.error === denied) return <Denied />
  if (of.error === compacted) return <p>{compacted}</p>
  if (of.error) {
    return (
      <p class="error" role="alert">
        <Prose text={of.error} />{' '}
        <button type="button" class="link" onClick={of.reload}>
          Retry
        </button>
      </p>
    )
  }
  return of.data === undefined ? <p class="soft loading">Loading…</p> : null
}

/** Lines that say what an answer lacks. */
export function Lacks({ lines }: { lines: string[] | undefined }) {
  if (!lines?.length) return null
  return (
    <ul class="lacks">
      {lines.map((l) => (
        <li key={l}>
          <Prose text={l} />
        </li>
      ))}
    </ul>
  )
}

export interface Column<T> {
  head: string
  cell: (row: T) => ComponentChildren
  kind?: 'num' | 'key' | 'wide' | 'acts'
}

const exact = (cell: ComponentChildren) => (typeof cell === 'string' ? <Exact text={cell} /> : cell)

/** A table that becomes cards on a narrow screen. Below a row there may be details. */
export function Table<T>(p: {
  name: string
  columns: Column<T>[]
  rows: T[]
  id: (row: T) => string
  detail?: (row: T) => ComponentChildren
  empty?: string
  tone?: (row: T) => Tone | false | undefined
}) {
  if (p.rows.length === 0) return <p class="soft">{p.empty ?? 'None.'}</p>
  return (
    // The roles are those that these elements have anyway, unless their display is changed for cards.
    <table role="table" aria-label={p.name}>
      <thead role="rowgroup">
        <tr role="row">
          {p.columns.map((c) => (
            <th role="columnheader" scope="col" key={c.head} class={c.kind}>
              {c.kind === 'acts' ? <span class="unseen">{c.head}</span> : c.head}
            </th>
          ))}
        </tr>
      </thead>
      <tbody role="rowgroup">
        {p.rows.map((row) => {
          const detail = p.detail?.(row)
          return [
            <tr role="row" key={p.id(row)} class={`${detail ? 'open' : ''} ${p.tone?.(row) || ''}`}>
              {p.columns.map((c) => (
                <td role="cell" key={c.head} class={c.kind} data-head={c.kind === 'acts' ? '' : c.head}>
                  {exact(c.cell(row))}
                </td>
              ))}
            </tr>,
            detail && (
              <tr role="row" key={`${p.id(row)} detail`} class="detail">
                <td role="cell" colSpan={p.columns.length}>
                  {detail}
                </td>
              </tr>
            ),
          ]
        })}
      </tbody>
    </table>
  )
}

/** Links between the pages of a list whose cursors lead only forward. `to` returns the address of a cursor's page. */
export function Pages(p: { now: string | undefined; next: string | undefined; to: (cursor?: string) => string }) {
  const cameFrom = useRef(new Map<string, string>()).current
  const previous = cameFrom.get(p.to(p.now))
  if (p.next) cameFrom.set(p.to(p.next), p.to(p.now))
  return (
    <nav class="pages" aria-label="Pages">
      {p.now && <a href={p.to()}>first page</a>}
      {previous && <a href={previous}>previous page</a>}
      {p.next && <a href={p.to(p.next)}>next page</a>}
    </nav>
  )
}

/** Choices of which one holds, as links: each is an address. */
export function Tabs({ name, now, tabs }: { name: string; now: string; tabs: { id: string; text: string; to: string }[] }) {
  return (
    <nav class="tabs" aria-label={name}>
      {tabs.map((t) => (
        <a key={t.id} href={t.to} aria-current={t.id === now ? 'true' : undefined}>
          {t.text}
        </a>
      ))}
    </nav>
  )
}

export function SortBy({ now, orders, to }: { now: string; orders: readonly string[]; to: (order: string) => string }) {
  return (
    <nav class="tabs" aria-label="Sort order">
      <span class="soft">Sort by</span>
      {orders.map((o) => (
        <a key={o} href={to(o)} aria-current={o === now ? 'true' : undefined}>
          {o}
        </a>
      ))}
    </nav>
  )
}

export function Tile(p: { name: string; value: string; tone?: Tone | false | undefined; children?: ComponentChildren }) {
  return (
    <div class="card tile">
      <dt>{p.name}</dt>
      <dd class={`figure ${p.tone || ''}`}>{p.value}</dd>
      <dd class="soft">{p.children}</dd>
    </div>
  )
}

/** A sentence from the server. It may quote keys, so every character stays: a `command` only gets another font. */
export function Prose({ text = '' }: { text: string | undefined }) {
  const parts = text.split(/(?<=`)((?:pontoon|etcdctl) [^`]*)(?=`)/)
  return (
    <>
      {parts.map((part, i) => {
        const Font = i % 2 ? 'code' : Fragment
        return (
          <Font key={i}>
            <Exact text={part} />
          </Font>
        )
      })}
    </>
  )
}

/** A usage bar. It is decorative: the number must be next to it. */
export function Meter({ share, tone }: { share: number; tone: Tone | undefined }) {
  const cells = Math.round(Math.min(1, Math.max(0, share)) * 100)
  return (
    <svg class={`meter ${tone ?? ''}`} viewBox="0 0 100 8" preserveAspectRatio="none" aria-hidden="true">
      <rect class="rest" width="100" height="8" />
      <rect class="full" width={cells} height="8" />
    </svg>
  )
}

/** Reports whether the system uses the dark color scheme, and renders again when that changes. */
export function useDark(): boolean {
  const query = matchMedia('(prefers-color-scheme: dark)')
  const [dark, set] = useState(query.matches)
  useEffect(() => {
    const update = () => set(query.matches)
    query.addEventListener('change', update)
    return () => query.removeEventListener('change', update)
  }, [])
  return dark
}

export function Copy({ text }: { text: string }) {
  const copied = useSignal(false)
  return (
    <p class="command">
      <code>
        <Exact text={text} />
      </code>
      <button
        type="button"
        class="link"
        onClick={async () => {
          await navigator.clipboard.writeText(text)
          copied.value = true
        }}
      >
        {copied.value ? 'copied' : 'copy'}
      </button>
    </p>
  )
}

/** Buttons that open something; an act may have another text than its name in the address. */
export function Acts({
  now,
  acts,
  open,
}: {
  now: string | undefined
  acts: (string | [string, string])[]
  open: (act: string | undefined) => void
}) {
  return (
    <span class="acts">
      {acts
        .map((a): [string, string] => (typeof a === 'string' ? [a, a === 'why' ? 'explain' : a] : a))
        .filter(([a]) => !isReadOnly() || looks.includes(a))
        .map(([a, text]) => (
          <button type="button" class="link" key={a} aria-expanded={now === a} onClick={() => open(now === a ? undefined : a)}>
            {text}
          </button>
        ))}
    </span>
  )
}

/** Acts that change nothing. */
const looks = ['why', 'settings']
