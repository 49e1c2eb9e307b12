// The address has what is shown, so that it can be sent to a colleague: #/ranges?order=load. It never has a
// value.

import { signal } from '@preact/signals'

export const screens = ['overview', 'heat', 'ranges', 'nodes', 'plan', 'rules', 'tenants', 'keys', 'activity'] as const
export type Screen = (typeof screens)[number]
/** These show keys of the whole cluster. */
export const rootScreens: Screen[] = ['heat', 'tenants', 'activity']
export type Params = Record<string, string | undefined>

export interface Route {
  screen: Screen
  /** The address names no screen. */
  home: boolean
  params: Record<string, string>
}

function read(): Route {
  const [path = '', query = ''] = location.hash.replace(/^#\/?/, '').split('?', 2)
  const screen = screens.find((s) => s === path) ?? 'overview'
  return { screen, home: path === '', params: Object.fromEntries(new URLSearchParams(query)) }
}

export const route = signal(read())

/** Counts the logouts in this tab. Each entry of the browser's history is stamped with the count of its time. */
let logouts: number = history.state ?? 0

/** Replaces the current entry of the browser's history. */
export function replaceAddress(to: string): void {
  history.replaceState(logouts, '', to)
  route.value = read()
}

export function watchAddress(): void {
  const follow = () => {
    const isOwn = history.state === null || history.state === logouts
    replaceAddress(isOwn ? location.href : '#/')
  }
  addEventListener('popstate', follow) // unlike hashchange, also for a link to the current address, which drops its stamp
  follow()
}

/** Leaves the current address, and keeps the Back button from showing earlier ones. They may have keys. */
export function forgetAddresses(): void {
  logouts++
  replaceAddress('#/')
}

/** The address of a screen. Parameters without a value are left out. */
export function href(screen: Screen, params: Params = {}): string {
  const query = new URLSearchParams()
  for (const [k, v] of Object.entries(params)) if (v) query.set(k, v)
  const text = query.toString()
  return `#/${screen}${text ? `?${text}` : ''}`
}

export function go(screen: Screen, params: Params = {}): void {
  location.hash = href(screen, params)
}

/** Changes parameters of the screen that is shown. Going back undoes it, unless it replaces the last step. */
export function change(params: Params, replace = false): void {
  const to = href(route.value.screen, { ...route.value.params, ...params })
  if (replace) replaceAddress(to)
  else location.hash = to
}
