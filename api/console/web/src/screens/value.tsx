// The value of a key, and its history.

import { useEffect, useRef, useState } from 'preact/hooks'
import { compacted } from '../api'
import { type Bytes, cleanText, fromBase64, fromText, hexDump, keyBytes, keyText, startsWith } from '../bytes'
import { isRoot, usePoll } from '../data'
import { type Decoded, decode, type Field, fieldsMax } from '../decode'
import { difference } from '../diff'
import { before, type Found, keyAt, livesBefore, type Revision, times } from '../history'
import { Copy, Exact, Key, Missing } from '../parts'
import { href, route } from '../route'
import { count, num, size, time } from '../text'
import type { KeyValue } from '../types'

const secrets = fromText('/registry/secrets/')
const registry = fromText('/registry/')
// What is shown of a value until the user asks for all of it.
const shownMax = 64 << 10
const fieldsShown = 300
const fieldLengthShown = 1000

/** Shows a key. It is read again whenever `refreshes` changes. */
export function Value({ name, refreshes }: { name: string; refreshes: number }) {
  const key = keyBytes(name)
  const { rev = '', as = 'fields', diff } = route.value.params
  const [asked, setAsked] = useState(false)
  const open = asked || !startsWith(key, secrets)
  const read = usePoll(`value ${name} ${rev} ${open} ${refreshes}`, async (s) => ({ kv: await keyAt(key, rev, open, s) }))
  const when = usePoll('times', async () => (isRoot() ? times() : undefined)) // they come from the heat map
  const kv = read.data?.kv
  const at = when.data?.(kv?.mod_revision ?? '')
  const panel = useRef<HTMLElement>(null)
  useEffect(() => {
    panel.current?.scrollIntoView({ block: 'nearest' }) // on a narrow screen, it is above the list
  }, [])
  return (
    <section ref={panel} class="value panel" aria-label="Value">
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
      <History key={refreshes} name={key} rev={rev} time={when.data} />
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
  const decoded = decode(value)
  const possible = formsOf(decoded)
  const form = possible.includes(as) ? as : (possible[0] as string)
  const { fields = [], text = '' } = decoded
  const limit = all ? undefined : shownMax
  const isLong = (f: Field) => f.value.length > fieldLengthShown
  const length = form === 'hex' ? value.length : text.length
  const shortened = form === 'fields' ? fields.length > fieldsShown || fields.some(isLong) : length > shownMax
  const showsDiff = diff && num(kv.version) > 1
  return (
    <>
      <div class="bar">
        <b>
          {cleanText(decoded.kind)} · {size(value.length)}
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
      {showsDiff ? (
        <Difference kv={kv} name={keyName} />
      ) : form === 'fields' ? (
        <Fields fields={fields} all={all} />
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard
        <pre tabIndex={0}>{form === 'hex' ? hexDump(value.subarray(0, limit)) : cleanText(text.slice(0, limit))}</pre>
      )}
      {!all && !showsDiff && shortened && (
        <button type="button" onClick={() => setAll(true)}>
          Show all {size(value.length)}
        </button>
      )}
    </>
  )
}

function Fields({ fields, all }: { fields: Field[]; all: boolean }) {
  const shown = (text: string) => (all || text.length <= fieldLengthShown ? text : `${text.slice(0, fieldLengthShown)}…`)
  return (
    <>
      <dl class="fields" tabIndex={0}>
        {fields.slice(0, all ? fieldsMax : fieldsShown).map((f, i) => (
          <div key={i}>
            <dt>
              <Exact text={cleanText(f.path) || 'value'} />
            </dt>
            <dd>
              <Exact text={cleanText(shown(f.value))} />
            </dd>
          </div>
        ))}
      </dl>
      {all && fields.length > fieldsMax && (
        <p class="warn">Only the first {count(fieldsMax)} fields are listed. The hex view has the whole value.</p>
      )}
    </>
  )
}

const formNotes = {
  decoded: '',
  stored: 'The change is not visible in the decoded value, so this compares the text as it is stored.',
  hex: 'This compares the bytes as they are stored.',
}

/** What a revision has changed. */
function Difference({ kv, name }: { kv: KeyValue; name: Bytes }) {
  const read = usePoll(`diff ${kv.key} ${kv.mod_revision}`, async (s) => {
    const old = await keyAt(name, String(BigInt(kv.mod_revision ?? 0) - 1n), true, s)
    return difference(fromBase64(old?.value), fromBase64(kv.value))
  })
  const found = read.data
  if (read.error === compacted) return <p>The previous revision has been compacted, so there is nothing to compare with.</p>
  if (!found) return <Missing of={read} />
  if (found === 'unchanged') return <p>The value is unchanged.</p>
  if (found === 'too large') return <p>The value has changed in too many lines to display.</p>
  return (
    <>
      {formNotes[found.form] && <p class="soft">{formNotes[found.form]}</p>}
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard */}
      <pre tabIndex={0} class="diff">
        {found.lines.map(({ sign, text }, i) => (
          <span key={i} class={sign === '+' ? 'plus' : sign === '-' ? 'minus' : ''}>
            {sign} {sign === ' ' ? text : <Exact text={text} />}
            {'\n'}
          </span>
        ))}
      </pre>
    </>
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
