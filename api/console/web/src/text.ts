// Numbers and times in words.

export const num = (n: string | number | undefined): number => Number(n ?? 0)

const whole = new Intl.NumberFormat('en-US', { maximumFractionDigits: 0 })
const fine = new Intl.NumberFormat('en-US', { maximumFractionDigits: 1 })

export const count = (n: string | number | undefined): string => whole.format(num(n))
export const rate = (n: number | undefined): string =>
  num(n) > 0 && num(n) < 0.05 ? '<0.1' : (num(n) < 10 ? fine : whole).format(num(n))

export const plural = (n: number, one: string): string => `${count(n)} ${one}${n === 1 ? '' : 's'}`

export const sentence = (s: string): string => s.charAt(0).toUpperCase() + s.slice(1)

/** A size as pontoon's commands print it. */
export function size(bytes: string | number | undefined): string {
  let n = num(bytes)
  if (n < 1024) return `${Math.round(n)} B`
  let unit = -1
  while (n >= 1024 && unit < 4) {
    n /= 1024
    unit++
  }
  return `${n.toFixed(1)} ${'KMGTP'[unit]}iB`
}

/** A rate that fits an axis: 950, 31.4k, 1.2M. */
export const compactRate = (n: number): string =>
  n >= 1e6 ? `${fine.format(n / 1e6)}M` : n >= 10_000 ? `${fine.format(n / 1000)}k` : rate(n)

/** A duration as pontoon's commands print it, rounded down: 20ms, 41s, 3m20s, 15m, 5h, 3d. */
export function duration(ms: string | number | undefined): string {
  if (num(ms) < 999.5) return num(ms) < 0.5 ? '0s' : `${Math.round(num(ms))}ms`
  const s = Math.max(1, Math.floor(num(ms) / 1000))
  if (s < 120) return `${s}s`
  if (s < 600 && s % 60 > 0) return `${Math.floor(s / 60)}m${s % 60}s`
  if (s < 7200) return `${Math.floor(s / 60)}m`
  return s < 48 * 3600 ? `${Math.floor(s / 3600)}h` : `${Math.floor(s / 86_400)}d`
}

/** The duration of a request: 0.4ms, 2.5ms, 12ms, 1.5s. */
export function latency(ms: number): string {
  if (ms < 999.5) return `${(ms < 10 ? fine : whole).format(ms)}ms`
  return ms < 10_000 ? `${fine.format(ms / 1000)}s` : duration(ms)
}

export const micros = (us: string | number | undefined): string => latency(num(us) / 1000)

const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const short = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

/** A time of today, or with its day. */
export function time(ms: number, seconds = true): string {
  const text = (seconds ? clock : short).format(ms)
  return new Date(ms).toDateString() === new Date().toDateString() ? text : `${day.format(ms)}, ${text}`
}

/** Only what is complete is 100%. */
export const percent = (share: number): string => `${Math.round(100 * (share < 1 ? Math.min(share, 0.99) : share))}%`
