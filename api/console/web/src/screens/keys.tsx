// The keys as a tree, the value of one, and its history.

import { useEffect, useState } from 'preact/hooks'
import { admin } from '../api'
import { type Bytes, fromBase64, fromText, hexDump, keyBytes, keyText, startsWith, toBase64 } from '../bytes'
import { usePoll } from '../data'
import { type Decoded, decode, difference } from '../decode'
import { before, type Found, keyAt, livesBefore, type Revision, times } from '../history'
import { AsOf, Copy, Key, Missing } from '../parts'
import { change, href, route } from '../route'
import { count, num, size, time } from '../text'
import type { KeysResponse as Data, KeyChild, KeyValue } from '../types'

const pageSize = 100
const slash = 47

export function Keys() {
  const { prefix = '', after, key } = route.value.params
  const keys = usePoll(`keys ${prefix} ${after}`, (s) =>
    admin<Data>('keys', { prefix: toBase64(keyBytes(prefix)), after, limit: pageSize }, s),
  )
  const data = keys.data
  return (
    <>
      <h1 class="unseen">Keys</h1>
      <Crumbs prefix={prefix} />
      <AsOf of={keys}>
        {num(data?.bytes) > 0 && <span>about {size(data?.bytes)}</span>}
        <button type="button" class="link" onClick={keys.reload}>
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
        {key !== undefined && <Value key={key} name={key} />}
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
            <bdi class="key">{keyText(part)}</bdi>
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
        <bdi class="key">{keyText(bytes.subarray(prefix.length)) || 'the prefix itself'}</bdi>
        <span class="num soft">{of.directory ? `~${size(of.bytes)}` : size(of.bytes)}</span>
      </a>
    </li>
  )
}

const secrets = fromText('/registry/secrets/')
const registry = fromText('/registry/')
const shownMax = 64 << 10

function Value({ name }: { name: string }) {
  const key = keyBytes(name)
  const { rev = '', as = 'fields', diff } = route.value.params
  const [asked, setAsked] = useState(false)
  const open = asked || !startsWith(key, secrets)
  const read = usePoll(`value ${name} ${rev} ${open}`, async (s) => ({ kv: await keyAt(key, rev, open, s) }))
  const when = usePoll('times', times)
  const kv = read.data?.kv
  const at = when.data?.(kv?.mod_revision ?? '')
  return (
    <section class="value panel" aria-label="Value">
      <h2>
        <Key of={key} />
        <a
          class="close"
          href={href('keys', { ...route.value.params, key: undefined, rev: undefined, diff: undefined })}
          aria-label="Close"
        >
          ×
        </a>
      </h2>
      <Missing of={read} />
      {read.data && !kv && <p>{rev ? `The key did not exist at revision ${count(rev)}.` : 'The key no longer exists.'}</p>}
      {kv && (
        <>
          <p class="soft">
            version {count(kv.version)} · revision {count(kv.mod_revision)}
            {at && `, about ${time(at, false)}`} ·{' '}
            {num(kv.lease) === 0 ? 'no lease' : `lease ${BigInt(kv.lease ?? 0).toString(16)}`}
          </p>
          {open ? (
            <Content kv={kv} as={as} diff={diff === '1'} keyName={key} />
          ) : (
            <p>
              This value is a Kubernetes secret.{' '}
              <button type="button" onClick={() => setAsked(true)}>
                Reveal
              </button>
            </p>
          )}
        </>
      )}
      <History name={key} rev={rev} time={when.data} />
      {startsWith(key, registry) ? (
        <p class="soft">This key is managed by Kubernetes. Edit it with kubectl, so that the API server validates the change.</p>
      ) : (
        <Copy text={`etcdctl put ${quoted(key)} < FILE`} />
      )}
    </section>
  )
}

/** A key as a word for a shell. */
function quoted(key: Bytes): string {
  const text = keyText(key)
  if (/^[ -~]*$/.test(text) && !text.includes('\\')) return `'${text.replaceAll("'", "'\\''")}'`
  const bytes = [...key].map((b) =>
    b >= 0x20 && b < 0x7f && b !== 39 && b !== 92 ? String.fromCharCode(b) : `\\x${b.toString(16).padStart(2, '0')}`,
  )
  return `$'${bytes.join('')}'`
}

const forms = ['fields', 'text', 'hex']

function formsOf(d: Decoded): string[] {
  return forms.filter((f) => f === 'hex' || (f === 'text' ? d.text !== undefined : d.fields !== undefined))
}

function Content({ kv, as, diff, keyName }: { kv: KeyValue; as: string; diff: boolean; keyName: Bytes }) {
  const [all, setAll] = useState(false)
  const value = fromBase64(kv.value)
  const cut = all ? value : value.subarray(0, shownMax)
  const decoded = decode(value)
  const possible = formsOf(decoded)
  const form = possible.includes(as) ? as : (possible[0] as string)
  const text = form === 'hex' ? hexDump(cut) : (decoded.text ?? '')
  const shown = all ? text : text.slice(0, shownMax)
  return (
    <>
      <div class="bar">
        <b>
          {decoded.kind} · {size(value.length)}
        </b>
        <nav class="tabs" aria-label="Format">
          {possible.map((f) => (
            <a
              key={f}
              href={href('keys', { ...route.value.params, as: f, diff: undefined })}
              aria-current={!diff && f === form ? 'true' : undefined}
            >
              {f}
            </a>
          ))}
          {num(kv.version) > 1 && (
            <a href={href('keys', { ...route.value.params, diff: '1' })} aria-current={diff ? 'true' : undefined}>
              diff
            </a>
          )}
        </nav>
      </div>
      {diff && num(kv.version) > 1 ? (
        <Difference kv={kv} name={keyName} />
      ) : form === 'fields' ? (
        <dl class="fields">
          {decoded.fields?.slice(0, all ? undefined : 300).map((f) => (
            <div key={f.path}>
              <dt>{f.path || 'value'}</dt>
              <dd>{f.value}</dd>
            </div>
          ))}
        </dl>
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard
        <pre tabIndex={0}>{shown}</pre>
      )}
      {!all &&
        !diff &&
        (text.length > shown.length || cut.length < value.length || (form === 'fields' && num(decoded.fields?.length) > 300)) && (
          <button type="button" onClick={() => setAll(true)}>
            Show all {size(value.length)}
          </button>
        )}
    </>
  )
}

/** What a revision has changed, in the text of the values. */
function Difference({ kv, name }: { kv: KeyValue; name: Bytes }) {
  const old = usePoll(`diff ${kv.key} ${kv.mod_revision}`, async (s) => ({
    kv: await keyAt(name, String(BigInt(kv.mod_revision ?? 0) - 1n), true, s),
  }))
  if (!old.data) return <Missing of={old} />
  const text = (k: KeyValue | undefined) => {
    const bytes = fromBase64(k?.value)
    return decode(bytes).text ?? hexDump(bytes)
  }
  const lines = difference(text(old.data.kv), text(kv))
  if (!lines) return <p>The diff is too large to display.</p>
  if (lines.length === 0) return <p>The value is unchanged.</p>
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard
    <pre tabIndex={0} class="diff">
      {lines.map((l, i) => (
        <span key={i} class={l.sign === '+' ? 'plus' : l.sign === '-' ? 'minus' : ''}>
          {l.sign} {l.line}
          {'\n'}
        </span>
      ))}
    </pre>
  )
}

const revisionsAtOnce = 8

function History({
  name,
  rev,
  time: timeOf,
}: {
  name: Bytes
  rev: string
  time: ((revision: string) => number | undefined) | undefined
}) {
  const newest = usePoll(`newest ${keyText(name)}`, async (s) => ({ kv: await keyAt(name, '', false, s) }))
  const [older, setOlder] = useState<Found & { busy?: boolean }>({ revisions: [] })
  const kv = newest.data?.kv
  const last = older.last ?? kv
  const more = async () => {
    setOlder({ ...older, busy: true })
    const next = await (last && num(last.version) > 1
      ? before(name, last, revisionsAtOnce)
      : livesBefore(name, last?.create_revision ?? '').catch((e: Error): Found => ({ revisions: [], end: e.message })))
    setOlder({ last, ...next, revisions: [...older.revisions, ...next.revisions] })
  }
  useEffect(() => {
    if (kv && num(kv.version) > 1) more()
  }, [kv?.mod_revision])
  const all: Revision[] = [...(kv ? [{ revision: kv.mod_revision ?? '', version: kv.version ?? '' }] : []), ...older.revisions]
  return (
    <div class="history">
      <h3>Revisions</h3>
      <Missing of={newest} />
      <ul>
        {all.map((r) => {
          const at = timeOf?.(r.revision)
          const now = rev ? r.revision === rev : r.revision === kv?.mod_revision
          const text = `${count(r.revision)}${r.deleted ? ', deleted' : ''}`
          return (
            <li key={r.revision}>
              {r.deleted ? (
                <span class="num">{text}</span>
              ) : (
                <a
                  class="num"
                  href={href('keys', { ...route.value.params, rev: r.revision === kv?.mod_revision ? undefined : r.revision })}
                  aria-current={now ? 'true' : undefined}
                >
                  {text}
                </a>
              )}{' '}
              {at && <span class="soft">{time(at, false)}</span>}
            </li>
          )
        })}
      </ul>
      {older.end && <p class="soft">{older.end}</p>}
      {!older.end && newest.data && (
        <button type="button" class="link" disabled={older.busy} onClick={more}>
          {older.busy ? 'Loading…' : last && num(last.version) > 1 ? 'Load older revisions' : 'Search before the key was created'}
        </button>
      )}
    </div>
  )
}
