// The dialog in which a change is previewed, confirmed and reported.

import type { ComponentChildren } from 'preact'
import { useEffect, useId, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { userSignal } from './api'
import { usePoll } from './data'
import { Prose } from './parts'
import { sentence } from './text'

export interface Proposal {
  /** What changes, in sentences. */
  lines: string[]
  /** Dangers that do not prevent the change. */
  warnings?: string[] | undefined
  /** Why the change cannot be made. */
  refusal?: string | undefined
  /** Makes the change, and returns what was done. Absent: there is nothing to do. */
  run?: (() => Promise<string>) | undefined
  /** Shown below the result of a change that takes a while. */
  progress?: ComponentChildren
}

interface Result {
  text: string
  failed: boolean
}

/** The result of a change whose dialog is gone: with its row, or because the operator has moved on. */
const notice = userSignal<Result | undefined>(undefined)

export function Notice() {
  const result = notice.value
  if (!result) return null
  return (
    <p class="notice panel" role="status">
      <span class={result.failed ? 'error' : 'good'}>
        <Prose text={result.text} />
      </span>
      <button type="button" class="link" onClick={() => (notice.value = undefined)}>
        dismiss
      </button>
    </p>
  )
}

const previewEvery = 3000
const typingPause = 150

/** Follows the cluster with a preview for the fields. One that cannot be renewed is withdrawn. */
function usePreview(fields: string, look: () => Promise<Proposal> | undefined, wanted: boolean) {
  const read = async (signal: AbortSignal) => {
    await new Promise((resume) => setTimeout(resume, typingPause))
    signal.throwIfAborted()
    return wanted ? look() : undefined
  }
  const { data, error, stale } = usePoll(fields, read, wanted ? previewEvery : 0)
  if (error) return { error }
  // The server checks again on confirmation, so a late preview need not block the change.
  return { proposal: data && stale ? { ...data, warnings: [...(data.warnings ?? []), 'This preview is out of date.'] } : data }
}

/** Moves the focus into a dialog, and back when it closes. */
function useFocus() {
  const form = useRef<HTMLFormElement>(null)
  useLayoutEffect(() => {
    // A layout effect runs before the next keystroke.
    const opener = document.activeElement
    form.current?.querySelector<HTMLElement>('input, select, button')?.focus()
    return () => {
      if (opener instanceof HTMLElement && opener.isConnected && document.activeElement === document.body) opener.focus()
    }
  }, [])
  return form
}

/** Runs a proposal. `confirmed` is that proposal, unless it has failed. The result outlives the dialog as a notice. */
function useSubmission() {
  const [state, setState] = useState<{ confirmed?: Proposal; result?: Result }>({})
  const dialog = useRef<{ closed?: boolean; succeeded?: Result; address?: string }>({})
  useEffect(
    () => () => {
      const { succeeded, address } = dialog.current
      dialog.current.closed = true
      const closedByOperator = location.hash !== address
      if (succeeded && !closedByOperator) notice.value = succeeded
    },
    [],
  )
  const submit = async (proposal: Proposal, run: () => Promise<string>): Promise<Result> => {
    notice.value = undefined
    setState({ confirmed: proposal })
    const result = await run().then(
      (text) => ({ text, failed: false }),
      (e: Error) => ({ text: e.message, failed: true }),
    )
    if (dialog.current.closed) notice.value = result
    else if (!result.failed) dialog.current = { succeeded: result, address: location.hash }
    setState(result.failed ? { result } : { confirmed: proposal, result })
    return result
  }
  return { ...state, submit, reset: () => setState((old) => (old.confirmed ? old : {})) }
}

/**
 * Asks for a change: fields, the preview of the server for what they hold, and a button that does it. `look`
 * gives the preview, or undefined while a field is empty.
 */
export function Change(p: {
  title: string
  verb: string
  /** Stands for the fields: when it changes, there is another preview. */
  fields: string
  look: () => Promise<Proposal> | undefined
  /** A name that has to be typed before. */
  typed?: string | undefined
  severe?: boolean | undefined
  /** Shown once the change is made, in place of the text of its result, if that would not stay true. */
  outcome?: ComponentChildren
  done: () => void
  close: () => void
  children?: ComponentChildren
}) {
  const { confirmed, result, submit, reset } = useSubmission()
  const preview = usePreview(p.fields, p.look, !confirmed)
  const [typed, setTyped] = useState('')
  const form = useFocus()
  const title = useId()
  useEffect(reset, [p.fields])
  const proposal = confirmed ?? preview.proposal
  const busy = !!confirmed && !result
  const made = !!confirmed && !!result
  const ready = !!proposal?.run && !proposal.refusal && !confirmed && (!p.typed || typed === p.typed)
  const confirm = async (e: Event) => {
    e.preventDefault()
    if (!ready || !proposal.run) return
    const { failed } = await submit(proposal, proposal.run)
    if (!failed) p.done()
  }
  const closeOnEscape = (e: KeyboardEvent) => {
    if (e.key !== 'Escape') return
    e.stopPropagation()
    if (!busy) p.close()
  }
  const refusal = proposal?.refusal && sentence(proposal.refusal)
  const errors = new Set([refusal, preview.error, result?.failed && result.text].filter((text) => typeof text === 'string'))
  return (
    <form
      ref={form}
      class={`change ${p.severe ? 'severe' : ''}`}
      aria-labelledby={title}
      onSubmit={confirm}
      onKeyDown={closeOnEscape}
    >
      <h2 id={title}>{p.title}</h2>
      {!made && p.children && <fieldset disabled={busy}>{p.children}</fieldset>}
      <div aria-live="polite">
        {made ? (p.outcome ?? <Sentences lines={[result.text]} tone="good" />) : <Preview of={proposal} errors={[...errors]} />}
        {made && confirmed.progress}
      </div>
      {p.typed && !made && !refusal && (
        <label>
          Type {p.typed} to confirm
          <input
            value={typed}
            disabled={busy}
            autocomplete="off"
            spellcheck={false}
            onInput={(e) => setTyped(e.currentTarget.value)}
          />
        </label>
      )}
      <div class="buttons">
        <button type="button" disabled={busy} onClick={p.close}>
          {made ? 'Close' : 'Cancel'}
        </button>
        {!made && (
          <button type="submit" class="main" disabled={!ready}>
            {busy ? 'Working…' : p.verb}
          </button>
        )}
      </div>
    </form>
  )
}

function Preview({ of, errors }: { of: Proposal | undefined; errors: string[] }) {
  return (
    <>
      <Sentences lines={of?.lines} />
      <Sentences lines={of?.warnings} tone="warn" />
      <Sentences lines={errors} tone="error" />
    </>
  )
}

export function Sentences({ lines = [], tone }: { lines: string[] | undefined; tone?: 'good' | 'warn' | 'error' }) {
  return (
    <>
      {lines.map((line) => (
        <p key={line} class={tone}>
          <Prose text={line} />
        </p>
      ))}
    </>
  )
}
