// Calls of the API. The console makes no others.

import { signal } from '@preact/signals'
import { clean } from './bytes'
import { sentence } from './text'

/** An error that the cluster has answered, or that its node could not be reached. */
export class CallError extends Error {
  constructor(
    message: string,
    /** gRPC's code; 14: no answer. */
    readonly code: number,
  ) {
    super(message)
  }
}

/** The user of this tab. The token is only here, so a reload forgets it. */
export const user = signal<{ name: string; token: string } | undefined>(undefined)
/** The roles of the user. Undefined: they are unknown, or do not matter because auth is off. */
export const roles = signal<string[] | undefined>(undefined)
/** Set while the cluster wants to know the user; the text says why. */
export const loginWanted = signal<string | undefined>(undefined)
/** What the program that serves the console says of itself. */
export const session = signal<{ user?: string; readOnly?: boolean }>({})

const idleMax = 15 * 60_000
let touched = Date.now()

/** Forgets the user after a quarter of an hour in which nobody has used the page. */
export function watchIdle(): void {
  for (const kind of ['pointerdown', 'keydown'])
    addEventListener(kind, () => (touched = Date.now()), { capture: true, passive: true })
  setInterval(() => {
    if (user.value && Date.now() - touched > idleMax) logout('You were logged out after 15 minutes of inactivity.')
  }, 10_000)
}

export function logout(why = ''): void {
  user.value = undefined
  loginWanted.value = why
}

const callsMax = 2
let running = 0
const waiting: (() => void)[] = []

async function turn<T>(signal: AbortSignal | undefined, run: () => Promise<T>): Promise<T> {
  if (running >= callsMax) await new Promise<void>((go) => waiting.push(go))
  else running++
  try {
    signal?.throwIfAborted()
    return await run()
  } finally {
    const next = waiting.shift()
    if (next) next()
    else running--
  }
}

/** Texts have no invisible characters from here on. `next` goes back to the server as it is. */
const tidy = (name: string, value: unknown) => (typeof value === 'string' && name !== 'next' ? clean(value) : value)

export const parse = (text: string): unknown => JSON.parse(text, tidy)

export function request(path: string, body: object, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Content-Type': 'application/json' }
  if (user.value) headers.Authorization = user.value.token
  return fetch(`../${path}`, { method: 'POST', headers, body: JSON.stringify(body), ...(signal ? { signal } : {}) })
}

const timeout = 20_000

/** Calls a method, at most two at once. */
export function call<T>(path: string, body: object = {}, signal?: AbortSignal): Promise<T> {
  return turn(signal, async () => {
    const limit = AbortSignal.timeout(timeout)
    let status = 0
    let text = ''
    try {
      const answer = await request(path, body, signal ? AbortSignal.any([signal, limit]) : limit)
      status = answer.status
      text = await answer.text()
    } catch (e) {
      if (signal?.aborted) throw e
      throw new CallError(limit.aborted ? 'The request timed out.' : 'The node is unreachable.', 14)
    }
    if (status === 200) return parse(text) as T
    throw failed(status, text)
  })
}

const unimplemented = 12 // gRPC's code

/** The message of a call that the user's roles do not permit. */
export const denied = 'Permission denied'

/** The message of a read at a revision that is no longer kept. */
export const compacted = 'This revision has been compacted, and can no longer be read.'

function failed(status: number, text: string): CallError {
  let said: { code?: number; message?: string } = {}
  try {
    said = parse(text) as typeof said
  } catch {
    said = { message: clean(text.trim()) }
  }
  const message = (said.message ?? '').replace(/^(pontoon|etcdserver): /, '') || `The node responded with status ${status}.`
  if (/user name is empty|invalid auth token|revision of auth store is old/.test(message)) {
    const known = user.value !== undefined
    user.value = undefined
    loginWanted.value ??= known ? 'Your session has expired.' : ''
  }
  if (message.endsWith('required revision has been compacted')) return new CallError(compacted, said.code ?? 14)
  if (said.code === unimplemented)
    return new CallError('The cluster runs a version that does not support this request.', unimplemented)
  return new CallError(sentence(message), said.code ?? 14)
}

/** Calls a method of the Admin service: `admin('range/split', …)`. */
export const admin = <T>(method: string, body: object = {}, signal?: AbortSignal) => call<T>(`pontoon/v1/${method}`, body, signal)

/** Any user may look up their own roles. */
export async function rolesOf(name: string, signal?: AbortSignal): Promise<string[]> {
  return (await call<{ roles?: string[] }>('v3/auth/user/get', { name }, signal)).roles ?? []
}

export async function login(name: string, password: string): Promise<void> {
  const { token } = await call<{ token?: string }>('v3/auth/authenticate', { name, password })
  touched = Date.now()
  user.value = { name, token: token ?? '' }
  roles.value = await rolesOf(name).catch(() => undefined) // each page then finds out whether it is permitted
  loginWanted.value = undefined
}

export async function loadSession(): Promise<void> {
  const answer = await fetch('session.json')
  if (answer.ok) session.value = parse(await answer.text()) as typeof session.value
  const name = session.value.user
  if (name && (await call<{ enabled?: boolean }>('v3/auth/status')).enabled) roles.value = await rolesOf(name)
}

/** Reads a watch: one JSON message in each line. */
export async function* stream<T>(path: string, body: object, signal: AbortSignal): AsyncGenerator<T> {
  const answer = await request(path, body, signal)
  if (!answer.ok || !answer.body) throw failed(answer.status, await answer.text())
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader()
  let rest = ''
  for (;;) {
    const { value, done } = await reader.read()
    if (done) return
    rest += value
    const lines = rest.split('\n')
    rest = lines.pop() ?? ''
    for (const line of lines) if (line) yield (parse(line) as { result: T }).result
  }
}
