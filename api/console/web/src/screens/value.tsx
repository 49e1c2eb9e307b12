// The value of a key, and its history.

import { useEffect, useRef, useState } from 'preact/hooks'
import { compacted } from '../api'
import { type Bytes, fromBase64, hexDump, keyBytes, keyText } from '../bytes'
import { isRoot, usePoll } from '../data'
import { decode, type Field, fieldsMax } from '../decode'
import { difference, type Line, wordsOf } from '../diff'
import { before, type Found, keyAt, livesBefore, older, type Revision, revisionOf, times } from '../history'
import { Copy, Exact, Key, LeaseLink, Missing, Tabs } from '../parts'
import { href, type Params, route } from '../route'
import { count, num, size, time } from '../text'
import type { KeyValue } from '../types'

// A tenant's prefix and kube-apiserver's --etcd-prefix can put anything before this directory.
const secrets = /(^|\/)secrets\//
// What is shown of a value until the user asks for all of it.
const shownMax = 64 << 10
const fieldsShown = 300
const fieldLengthShown = 1000
const linesShown = 2000

/** The current address with other parameters. */
const here = (params: Params) => href('keys', { ...route.value.params, ...params })

/** Shows a key. It is read again whenever `refreshes` changes. */
export function Value({ name, refreshes }: { name: string; refreshes: number }) {
  const key = keyBytes(name)
  const { rev = '', as = 'fields', diff } = route.value.params
  const [asked, setAsked] = useState(false)
  const open = asked || !secrets.test(keyText(key))
  const read = usePoll(`value ${name} ${rev} ${open} ${refreshes}`, async (s) => ({ kv: await revisionOf(key, rev, open, s) }))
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
        {route.value.params.key && (
          <a class="close" href={here({ key: undefined, rev: undefined, diff: undefined, base: undefined })} aria-label="Close">
            ×
          </a>
        )}
      </h2>
      <Missing of={read} />
      {read.data && !kv && <p>{rev ? `The key did not exist at revision ${count(rev)}.` : 'The key does not exist.'}</p>}
      {kv && (
        <>
          <p class="soft">
            version {count(kv.version)} · revision {count(kv.mod_revision)}
            {at && `, about ${time(at, false)}`} ·{' '}
            {kv.lease ? (
              <>
                lease <LeaseLink id={kv.lease} />
              </>
            ) : (
              'no lease'
            )}
          </p>
          {open ? (
            <Content kv={kv} as={as} diff={diff === '1'} keyName={key} />
          ) : (
            <p>
              This value may be a secret.{' '}
              <button type="button" onClick={() => setAsked(true)}>
                Reveal
              </button>
            </p>
          )}
        </>
      )}
      <History key={refreshes} name={key} shown={kv?.mod_revision} time={when.data} />
      {name.includes('/registry/') ? (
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

const forms = ['fields', 'indented', 'text', 'hex'] as const

function Content({ kv, as, diff, keyName }: { kv: KeyValue; as: string; diff: boolean; keyName: Bytes }) {
  const [all, setAll] = useState(false)
  const { base } = route.value.params
  const value = fromBase64(kv.value)
  const decoded = decode(value)
  const possible = forms.filter((f) => f === 'hex' || decoded[f] !== undefined)
  const form = possible.find((f) => f === as) ?? possible[0] ?? 'hex'
  const { fields = [] } = decoded
  const text = (form === 'indented' ? decoded.indented : decoded.text) ?? ''
  const limit = all ? undefined : shownMax
  const isLong = (f: Field) => f.value.length > fieldLengthShown
  const length = form === 'hex' ? value.length : text.length
  const shortened = form === 'fields' ? fields.length > fieldsShown || fields.some(isLong) : length > shownMax
  const comparable = num(kv.version) > 1 || !!base
  const showsDiff = diff && comparable
  const tabs = possible.map((f) => ({ id: f as string, text: f as string, to: here({ as: f, diff: undefined }) }))
  if (comparable) tabs.push({ id: 'diff', text: 'diff', to: here({ as: undefined, diff: '1' }) })
  return (
    <>
      <div class="bar">
        <b>
          {decoded.kind} · {size(value.length)}
        </b>
        <Tabs name="Format" now={showsDiff ? 'diff' : form} tabs={tabs} />
      </div>
      {!showsDiff && (form === 'fields' || form === 'indented') && (
        <p class="soft">This view is decoded. The {possible.includes('text') ? 'text' : 'hex'} view shows what is stored.</p>
      )}
      {showsDiff ? (
        <Difference kv={kv} name={keyName} base={base} bytes={as === 'hex'} />
      ) : form === 'fields' ? (
        <Fields fields={fields} all={all} />
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard
        <pre tabIndex={0}>
          {form === 'hex' ? (
            hexDump(value.subarray(0, limit))
          ) : form === 'text' ? (
            <Exact text={text.slice(0, limit)} />
          ) : (
            text.slice(0, limit)
          )}
        </pre>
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
              <Exact text={f.path || '(root)'} />
            </dt>
            <dd>
              <Exact text={shown(f.value)} />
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

/** Compares a revision with the one called `base`, or else with the previous one. */
function Difference({ kv, name, base, bytes }: { kv: KeyValue; name: Bytes; base: string | undefined; bytes: boolean }) {
  const [limit, setLimit] = useState(linesShown)
  const read = usePoll(`diff ${kv.key} ${kv.mod_revision} ${base} ${bytes}`, async (s) => {
    const old = await revisionOf(name, base ?? older(kv.mod_revision), true, s)
    return { from: old?.mod_revision, found: difference(fromBase64(old?.value), fromBase64(kv.value), bytes) }
  })
  if (read.error === compacted)
    return <p>The {base ? 'other' : 'previous'} revision has been compacted, so there is nothing to compare with.</p>
  if (!read.data) return <Missing of={read} />
  const { from, found } = read.data
  if (!from) return <p>The key did not exist at revision {count(base)}.</p>
  if (!found) return <p>The value is unchanged.</p>
  return (
    <>
      <p class="soft">
        From revision {count(from)} to {count(kv.mod_revision)}.{' '}
        {found.form === 'fields' && (
          <>
            This compares the decoded fields; you can also <a href={here({ as: 'hex' })}>compare the bytes</a>.
          </>
        )}
      </p>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: it scrolls, also by keyboard */}
      <pre tabIndex={0} class="diff">
        {found.lines.slice(0, limit).map((line, i) => (
          <DiffLine key={i} line={line} hex={found.form === 'hex'} />
        ))}
      </pre>
      {found.lines.length > limit && (
        <button type="button" onClick={() => setLimit(4 * limit)}>
          Show more of {count(found.lines.length)} lines
        </button>
      )}
    </>
  )
}

function DiffLine({ line, hex }: { line: Line; hex: boolean }) {
  return (
    <span class={line.sign === '+' ? 'plus' : line.sign === '-' ? 'minus' : ''}>
      {line.sign}{' '}
      {wordsOf(line).map(({ text, changed }, i) => {
        const Word = changed ? 'mark' : 'span'
        return <Word key={i}>{hex ? text : <Exact text={text} />}</Word>
      })}
      {'\n'}
    </span>
  )
}

const revisionsAtOnce = 8

function History({
  name,
  shown,
  time: timeOf,
}: {
  name: Bytes
  /** The revision whose value is shown. */
  shown: string | undefined
  time: ((revision: string) => number | undefined) | undefined
}) {
  const newest = usePoll(`newest ${keyText(name)}`, async (s) => ({ kv: await keyAt(name, '', false, s) }))
  const [found, setFound] = useState<Found & { busy?: boolean }>({ revisions: [] })
  const kv = newest.data?.kv
  const last = found.last ?? kv
  const more = async () => {
    setFound({ ...found, busy: true })
    const next = await (last && num(last.version) > 1
      ? before(name, last, revisionsAtOnce)
      : livesBefore(name, last?.create_revision ?? '').catch((e: Error): Found => ({ revisions: [], end: e.message })))
    setFound({ last, ...next, revisions: [...found.revisions, ...next.revisions] })
  }
  useEffect(() => {
    if (kv && num(kv.version) > 1) more()
  }, [kv?.mod_revision])
  const all: Revision[] = [...(kv ? [{ revision: kv.mod_revision ?? '', version: kv.version ?? '' }] : []), ...found.revisions]
  return (
    <div class="history">
      <h3>Revisions</h3>
      <Missing of={newest} />
      <ul>
        {all.map((r) => {
          const at = timeOf?.(r.revision)
          const now = r.revision === shown
          const text = `${count(r.revision)}${r.deleted ? ', deleted' : ''}`
          return (
            <li key={r.revision}>
              {r.deleted ? (
                <span class="num">{text}</span>
              ) : (
                <a class="num" href={here({ rev: r.revision, base: undefined })} aria-current={now ? 'true' : undefined}>
                  {text}
                </a>
              )}{' '}
              {at && <span class="soft">{time(at, false)} </span>}
              {shown && !now && !r.deleted && (
                <a href={here({ rev: shown, diff: '1', base: r.revision })} aria-label={`Compare with revision ${r.revision}`}>
                  compare
                </a>
              )}
            </li>
          )
        })}
      </ul>
      {found.end && <p class="soft">{found.end}</p>}
      {!found.end && newest.data && (
        <button type="button" class="link" disabled={found.busy} onClick={more}>
          {found.busy ? 'Loading…' : last && num(last.version) > 1 ? 'Load older revisions' : 'Search before the key was created'}
        </button>
      )}
    </div>
  )
}
