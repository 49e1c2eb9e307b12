// Keys are bytes. They are shown as text in which everything that is not a visible character is an escape, in
// the form that pontoon's commands print and accept.

export type Bytes = Uint8Array

export function fromBase64(text: string | undefined): Bytes {
  const raw = atob(text ?? '')
  const out = new Uint8Array(raw.length)
  for (let i = 0; i < raw.length; i++) out[i] = raw.charCodeAt(i)
  return out
}

export function toBase64(bytes: Bytes): string {
  let raw = ''
  for (let i = 0; i < bytes.length; i += 8192) raw += String.fromCharCode(...bytes.subarray(i, i + 8192))
  return btoa(raw)
}

export const fromText = (text: string): Bytes => new TextEncoder().encode(text)

export function compare(a: Bytes, b: Bytes): number {
  const n = Math.min(a.length, b.length)
  for (let i = 0; i < n; i++) {
    const d = (a[i] as number) - (b[i] as number)
    if (d !== 0) return d
  }
  return a.length - b.length
}

export function join(...parts: Bytes[]): Bytes {
  const out = new Uint8Array(parts.reduce((n, p) => n + p.length, 0))
  let at = 0
  for (const p of parts) {
    out.set(p, at)
    at += p.length
  }
  return out
}

export function startsWith(key: Bytes, prefix: Bytes): boolean {
  return key.length >= prefix.length && prefix.every((b, i) => key[i] === b)
}

/** The end of the keys that begin with a prefix, as etcd's range_end: one zero byte if there is none. */
export function prefixEnd(prefix: Bytes): Bytes {
  for (let i = prefix.length - 1; i >= 0; i--) {
    if ((prefix[i] as number) < 0xff) {
      const end = prefix.slice(0, i + 1)
      end[i] = (end[i] as number) + 1
      return end
    }
  }
  return new Uint8Array(1)
}

const hex = (n: number, digits: number) => n.toString(16).padStart(digits, '0')

const names: Record<number, string> = { 7: 'a', 8: 'b', 9: 't', 10: 'n', 11: 'v', 12: 'f', 13: 'r' }

function escapeCode(code: number): string {
  if (code in names) return `\\${names[code]}`
  if (code < 0x80) return `\\x${hex(code, 2)}`
  return code < 0x10000 ? `\\u${hex(code, 4)}` : `\\U${hex(code, 8)}`
}

/** Length of the UTF-8 character at i; 0 if there is none. */
function characterAt(b: Bytes, i: number): number {
  const lead = b[i] as number
  const n =
    lead < 0x80 ? 1 : lead >= 0xc2 && lead < 0xe0 ? 2 : lead >= 0xe0 && lead < 0xf0 ? 3 : lead >= 0xf0 && lead < 0xf5 ? 4 : 0
  if (n === 0 || i + n > b.length) return 0
  for (let k = 1; k < n; k++) if (((b[i + k] as number) & 0xc0) !== 0x80) return 0
  const second = b[i + 1] as number
  const wrong =
    (lead === 0xe0 && second < 0xa0) ||
    (lead === 0xed && second > 0x9f) ||
    (lead === 0xf0 && second < 0x90) ||
    (lead === 0xf4 && second > 0x8f)
  return wrong ? 0 : n
}

const decoder = new TextDecoder('utf-8', { ignoreBOM: true })

const escapeAll = (text: string) => [...text].map((c) => escapeCode(c.codePointAt(0) as number)).join('')
const escapeNonASCII = (text: string) => text.replace(/\P{ASCII}+/gu, escapeAll)

// The letters, marks and symbols in the second part draw nothing.
const invisible = /[^\p{L}\p{M}\p{N}\p{P}\p{S} ]|[\p{Default_Ignorable_Code_Point}\u2800]/gu
const mixesAlphabets = (word: string) => /[a-z]/i.test(word) && /[\p{Script=Cyrillic}\p{Script=Greek}]/u.test(word)

/**
 * Escapes the characters of one line that cannot be seen, or that look like others: Cyrillic and Greek letters in a Latin
 * word, and an accent that is stored apart from its letter. It keeps backslashes, so it suits text that has escapes already.
 */
export function clean(text: string): string {
  if (!/[^ -~]/.test(text)) return text
  return text
    .replace(/\\[a-z\\]|\p{L}+/gu, (word) => (!word.startsWith('\\') && mixesAlphabets(word) ? escapeNonASCII(word) : word))
    .replace(invisible, escapeAll)
    .replace(/\p{ASCII}?\P{ASCII}+/gu, (run) => (run === run.normalize() ? run : escapeNonASCII(run)))
}

/** A key as text. A backslash is two, so that keyBytes gives the same key again. */
export function keyText(key: Bytes): string {
  let out = ''
  for (let i = 0; i < key.length;) {
    const n = characterAt(key, i)
    out += n === 0 ? `\\x${hex(key[i] as number, 2)}` : decoder.decode(key.subarray(i, i + n)).replace('\\', '\\\\')
    i += n || 1
  }
  return clean(out)
}

/** A value as text, with the escapes of keys. Line breaks stay, except for a final one, which could not be seen. */
export function valueText(text: string): string {
  const lines = text.replaceAll('\\', '\\\\').split(/\n(?!$)/)
  return lines.map(clean).join('\n')
}

/** The key of a text with escapes. What is no escape stands for itself. */
export function keyBytes(text: string): Bytes {
  const parts: Bytes[] = []
  const escapes = /\\(?:x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|([abtnvfr\\"]))/g
  let at = 0
  for (const m of text.matchAll(escapes)) {
    parts.push(fromText(text.slice(at, m.index)))
    at = m.index + m[0].length
    if (m[1]) parts.push(Uint8Array.of(Number.parseInt(m[1], 16)))
    else if (m[4] === '\\' || m[4] === '"') parts.push(fromText(m[4]))
    else if (m[4]) parts.push(Uint8Array.of(Number(Object.keys(names).find((k) => names[Number(k)] === m[4]))))
    else {
      const code = Number.parseInt((m[2] ?? m[3]) as string, 16)
      parts.push(fromText(code > 0x10ffff ? m[0] : String.fromCodePoint(code)))
    }
  }
  parts.push(fromText(text.slice(at)))
  return join(...parts)
}

/** The text of bytes that are UTF-8, or undefined. */
export function utf8(bytes: Bytes): string | undefined {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes)
  } catch {
    return undefined
  }
}

export function hexDump(bytes: Bytes): string {
  const lines: string[] = []
  for (let i = 0; i < bytes.length; i += 16) {
    const part = bytes.subarray(i, i + 16)
    const codes = [...part].map((b) => hex(b, 2))
    const text = [...part].map((b) => (b >= 0x20 && b < 0x7f ? String.fromCharCode(b) : '·')).join('')
    lines.push(`${hex(i, 6)}  ${codes.slice(0, 8).join(' ').padEnd(23)}  ${codes.slice(8).join(' ').padEnd(23)}  ${text}`)
  }
  return lines.join('\n')
}

/** A key of a range's descriptor: its first byte is the space, the system's or that of users. */
export function addressed(key: Bytes): { user: boolean; key: Bytes } {
  return { user: key[0] === 2, key: key.subarray(1) }
}

/**
 * Spells out the bounds that the server's label of a span abbreviates, as in "/ green0…red/". Labels of prefixes and of
 * Kubernetes resources are clearer than their bounds, and are kept. An open bound is empty or a zero byte.
 */
export function spanText(label: string, start: Bytes, end: Bytes): string {
  const [from = '', to = ''] = [start, end].map((key) => (key.length === 1 && key[0] === 0 ? '' : keyText(key)))
  const kubernetes = from.startsWith('/registry/') || to.startsWith('/registry/')
  if (kubernetes || !label.includes('…') || from.includes('…')) return label
  const quote = (text: string) => `"${text.replace(/^(.{64}).+/u, '$1…')}"`
  return `${quote(from)} to ${to ? quote(to) : 'max'}`
}

/** A bound of a range, which is an addressed key, as the command line prints it. For an end, pass the range's start too. */
export function boundText(key: Bytes, start?: Bytes): string {
  if (start && key[0] !== start[0]) return addressed(start).user ? 'max' : 'lease:max'
  if (addressed(key).user) return `"${keyText(key.subarray(1))}"`
  if (key.length < 8) return 'lease:min'
  return `lease:${leaseText(new DataView(key.slice(-8).buffer).getBigUint64(0) ^ (1n << 63n))}`
}

/** A lease's ID as etcdctl prints it. */
export function leaseText(lease: bigint | string): string {
  const id = BigInt.asIntN(64, BigInt(lease))
  return id < 0 ? `-${(-id).toString(16).padStart(15, '0')}` : id.toString(16).padStart(16, '0')
}
