// Calls of the API. The console makes no others.

import { batch, type Signal, signal } from '@preact/signals'
import { type Bytes, clean, fromBase64, utf8 } from './bytes'
import { forgetAddresses, replaceAddress } from './route'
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

/** The user that has logged in to this tab. The token is only here, so a reload forgets it. */
export const user = signal<{ name: string; token: string } | undefined>(undefined)
/** Set while the cluster wants to know the user; the text says why. */
export const loginWanted = signal<string | undefined>(undefined)
/** What the program that serves the console says of itself. */
export const session = signal<{ readOnly?: boolean; auditMethods?: string[] }>({})

/** Counts the changes of the user. Each one replaces all components, and so their state. */
export const userChanges = signal(0)
const resets: (() => void)[] = []
let userCalls = new AbortController()

/** Returns a signal that is reset when the user changes. All data from the cluster that outlives a component must be in one. */
export function userSignal<T>(initial: T): Signal<T> {
  const state = signal(initial)
  resets.push(() => (state.value = initial))
  return state
}

/** Drops everything that was read for a user, and ends their calls, so that no late response reaches the next one. */
function changeUser(): void {
  userCalls.abort()
  userCalls = new AbortController()
  for (const reset of resets) reset()
  userChanges.value++
}

interface Identity {
  name: string
  /** The prefix of a tenant's keys; otherwise empty. */
  namespace: Bytes
  /** Undefined: unknown, so each page finds out whether it is permitted. */
  roles: string[] | undefined
}

/** Who the cluster takes the user for, whether by a login or by the credentials of `pontoon console`. Undefined without auth. */
export const identity = userSignal<Identity | undefined>(undefined)

const idleMax = 15 * 60_000
let touched = Date.now()

/** Keeps the token alive, and forgets the user after a quarter of an hour in which nobody has used the page. */
export function watchIdle(): void {
  for (const kind of ['pointerdown', 'keydown'])
    addEventListener(kind, () => (touched = Date.now()), { capture: true, passive: true })
  setInterval(() => {
    if (!user.value) return
    if (Date.now() - touched > idleMax) logout('You were logged out after 15 minutes of inactivity.')
    else call('v3/auth/status').catch(() => {}) // a token expires unless it is used, and some pages do not poll
  }, 10_000)
}

/** Where a user was when their session ended by itself. Only that user returns there. */
let interrupted: { name: string; address: string } | undefined

export function logout(why = ''): void {
  interrupted = why && user.value ? { name: user.value.name, address: location.href } : undefined
  batch(() => {
    user.value = undefined
    loginWanted.value = why
    changeUser()
    forgetAddresses()
  })
}

const callsMax = 2
let running = 0
const waiting: (() => void)[] = []

async function turn<T>(signal: AbortSignal, run: () => Promise<T>): Promise<T> {
  if (running >= callsMax) await new Promise<void>((go) => waiting.push(go))
  else running++
  try {
    signal.throwIfAborted()
    return await run()
  } finally {
    const next = waiting.shift()
    if (next) next()
    else running--
  }
}

/** `next` goes back to the server as it is, and a rule's `prefix` is a key, which has escapes of its own. */
const verbatim = ['next', 'prefix']

/** Texts have no invisible characters from here on. */
const tidy = (name: string, value: unknown) => (typeof value === 'string' && !verbatim.includes(name) ? clean(value) : value)

export const parse = (text: string): unknown => JSON.parse(text, tidy)

function request(path: string, body: object, signal: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = { 'Content-Type': 'application/json' }
  if (user.value) headers.Authorization = user.value.token
  return fetch(`../${path}`, { method: 'POST', headers, body: JSON.stringify(body), signal })
}

const timeout = 20_000

/** Sends a request, at most two at once. */
function exchange(path: string, body: object, own?: AbortSignal): Promise<{ text: string; headers: Headers }> {
  const signal = own ? AbortSignal.any([own, userCalls.signal]) : userCalls.signal
  return turn(signal, async () => {
    const limit = AbortSignal.timeout(timeout)
    let answer: Response
    let text: string
    try {
      answer = await request(path, body, AbortSignal.any([signal, limit]))
      text = await answer.text()
    } catch (e) {
      if (signal.aborted) throw e
      throw new CallError(limit.aborted ? 'The request timed out.' : 'The node is unreachable.', 14)
    }
    if (answer.status !== 200) throw failed(answer.status, text)
    return { text, headers: answer.headers }
  })
}

export async function call<T>(path: string, body: object = {}, signal?: AbortSignal): Promise<T> {
  return parse((await exchange(path, body, signal)).text) as T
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
    if (user.value) logout('Your session has expired.')
    else loginWanted.value ??= ''
  }
  if (message.endsWith('required revision has been compacted')) return new CallError(compacted, said.code ?? 14)
  if (said.code === unimplemented)
    return new CallError('The cluster runs a version that does not support this request.', unimplemented)
  return new CallError(sentence(message), said.code ?? 14)
}

/** Calls a method of the Admin service: `admin('range/split', …)`. */
export const admin = <T>(method: string, body: object = {}, signal?: AbortSignal) => call<T>(`pontoon/v1/${method}`, body, signal)

async function identify(): Promise<Identity | undefined> {
  const { headers } = await exchange('v3/auth/status', {})
  const field = (name: string) => fromBase64(headers.get(`Grpc-Metadata-Pontoon-${name}`) ?? '')
  const name = utf8(field('User'))
  if (!name) return undefined
  const roles = await call<{ roles?: string[] }>('v3/auth/user/get', { name }).then(
    (own) => own.roles ?? [],
    () => undefined,
  )
  return { name: clean(name), namespace: field('Namespace'), roles }
}

export async function login(name: string, password: string): Promise<void> {
  const { token } = await call<{ token?: string }>('v3/auth/authenticate', { name, password })
  touched = Date.now()
  user.value = { name, token: token ?? '' }
  const me = await identify()
  batch(() => {
    changeUser()
    identity.value = me
    loginWanted.value = undefined
    if (interrupted?.name === name) replaceAddress(interrupted.address)
    interrupted = undefined
  })
}

export async function loadSession(): Promise<void> {
  const answer = await fetch('session.json')
  if (answer.ok) session.value = parse(await answer.text()) as typeof session.value
  identity.value = await identify()
}

/** Reads a watch: one JSON message in each line. */
export async function* stream<T>(path: string, body: object, signal: AbortSignal): AsyncGenerator<T> {
  const answer = await request(path, body, AbortSignal.any([signal, userCalls.signal]))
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
