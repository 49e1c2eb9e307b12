// Data that is read again from time to time, while the page is looked at.

import { useEffect, useRef, useState } from 'preact/hooks'
import { admin, CallError, denied, identity, loginWanted, session, userSignal } from './api'
import { record, type Sample } from './samples'
import type { NodeOverview, OverviewResponse } from './types'

export interface Polled<T> {
  data?: T
  error?: string
  code?: number
  /** When the data was requested, so it is no older than that. */
  at: number
  /** The data should have been renewed by now. Nothing in it may be presented as a current verdict. */
  stale?: boolean
  reload: () => void
}

/** How long data stays current beyond its interval. A node that hangs causes no error for much longer. */
const grace = 2000

/** Reports whether a time has passed, and renders again when it does. */
function usePassed(deadline: number): boolean {
  const [, render] = useState({})
  const passed = Date.now() >= deadline
  useEffect(() => {
    if (passed || deadline === Infinity) return
    const check = () => render({})
    const timer = setTimeout(check, deadline - Date.now() + 1)
    document.addEventListener('visibilitychange', check) // the timers of a hidden page are late
    return () => {
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', check)
    }
  })
  return passed
}

/**
 * Reads data at once, and then again after each `every` milliseconds (0: never). A new `key` means other data.
 * Nothing is read for a hidden page, nor while the cluster waits for a login.
 */
export function usePoll<T>(key: string, load: (signal: AbortSignal) => Promise<T>, every = 0): Polled<T> {
  const [state, setState] = useState<{ key: string; data?: T; error?: string; code?: number; at: number }>({ key, at: 0 })
  const [again, setAgain] = useState(0)
  const read = useRef(load)
  read.current = load
  const login = loginWanted.value !== undefined
  useEffect(() => {
    const end = new AbortController()
    let timer = 0
    let asked = false
    const next = () => {
      if (every > 0 && !end.signal.aborted) timer = setTimeout(look, every)
    }
    const look = async () => {
      clearTimeout(timer)
      if (document.hidden || login) return
      asked = true
      const at = Date.now()
      try {
        const data = await read.current(end.signal)
        if (!end.signal.aborted) setState({ key, data, at })
      } catch (e) {
        const { message, code } = e as CallError
        // What was read before stays, with its time.
        if (!end.signal.aborted) setState((old) => ({ ...(old.key === key ? old : { key, at: 0 }), error: message, code }))
        if (message === denied) return // each attempt would add a line to the audit log
      }
      next()
    }
    const seen = () => {
      if (every > 0 || !asked) look()
    }
    document.addEventListener('visibilitychange', seen)
    look()
    return () => {
      end.abort()
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', seen)
    }
  }, [key, every, again, login])
  const reload = () => setAgain((n) => n + 1)
  const expired = usePassed(every > 0 && state.at > 0 ? state.at + every + grace : Infinity)
  return state.key === key ? { ...state, stale: expired || !!state.error, reload } : { at: 0, reload }
}

/** The overview, which every screen needs for the names of nodes and the number of problems. */
export const overview = userSignal<Polled<OverviewResponse>>({ at: 0, reload: () => {} })

/** Whether the user has only the viewer role, which sees no keys. */
export const isViewer = (): boolean => !!overview.value.data?.keys_hidden

/** Whether the user has the operator role, but not root. */
export const isOperator = (): boolean => !!overview.value.data?.operator

/** These let a user see the cluster, but grant no keys. */
export const keylessRoles = ['pontoon:viewer', 'pontoon:operator']

const roles = () => identity.value?.roles

const lacksClusterRole = (): boolean => roles()?.every((role) => role !== 'root' && !keylessRoles.includes(role)) ?? false

/** Whether the user has no role for the cluster, as in a tenant, and so can only browse keys. */
export const hasKeysOnly = (): boolean => lacksClusterRole() || overview.value.error === denied

/** Whether the user has a role that may grant keys. */
export const mayHaveKeys = (): boolean => roles()?.some((role) => !keylessRoles.includes(role)) ?? true

export const isRoot = (): boolean => roles()?.includes('root') ?? !(isViewer() || isOperator() || hasKeysOnly())

export const isReadOnly = (): boolean => !!session.value.readOnly || isViewer()

/** The rates of the last minutes, for the charts. */
export const samples = userSignal<Sample[]>([])

const permissionDenied = 7 // gRPC's code

export function useOverview(every: number): void {
  const read = async (signal: AbortSignal) => {
    if (lacksClusterRole()) throw new CallError(denied, permissionDenied) // asking would add a refusal to the audit log
    return admin<OverviewResponse>('overview', {}, signal)
  }
  const polled = usePoll('overview', read, every)
  useEffect(() => {
    overview.value = polled
    if (polled.data) samples.value = record(samples.value, polled.data, polled.at)
  }, [polled.at, polled.error, polled.data, polled.stale])
}

export const nodeOf = (id: string | undefined): NodeOverview | undefined =>
  overview.value.data?.nodes?.find((n) => n.standing.node.id === id)

/** The name of a node, or its id as etcdctl prints it. */
export function nodeName(id: string | undefined): string {
  if (!id || id === '0') return 'none'
  return nodeOf(id)?.standing.node.name || BigInt(id).toString(16)
}
