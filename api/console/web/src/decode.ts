// Values as people read them: JSON, text, and the envelope in which Kubernetes keeps its objects.

import { type Bytes, clean, fromText, startsWith, utf8, valueText } from './bytes'

/** A value, line by line: a path and what is there. Strings are quoted, so that they differ from numbers. */
export interface Field {
  path: string
  value: string
}

/** The forms of a value. They are escaped for display. */
export interface Decoded {
  /** What it is, such as "Pod, v1". */
  kind: string
  /** At most fieldsMax + 1. The extra one shows that there are more. */
  fields?: Field[]
  /** JSON with white space of our own. */
  indented?: string
  /** The stored text. Unlike the other forms, it differs for any two values. */
  text?: string
}

export function decode(value: Bytes): Decoded {
  const object = startsWith(value, magic) && kubernetes(value.subarray(magic.length))
  if (object) return object
  const stored = utf8(value)
  if (stored === undefined || stored.includes('\0')) return { kind: 'binary' }
  const text = valueText(stored)
  if (!/^\s*[[{]/.test(stored)) return { kind: 'text', text }
  try {
    const { kind, apiVersion } = JSON.parse(stored)
    const isObject = typeof kind === 'string' && typeof apiVersion === 'string'
    // Parsing loses digits, duplicate names and the order of numeric names, so the content comes from the tokens.
    const tokens = (stored.match(jsonToken) ?? []).map(clean)
    return { kind: isObject ? clean(`${kind}, ${apiVersion}`) : 'JSON', fields: flatten(tokens), indented: indent(tokens), text }
  } catch {
    return { kind: 'text', text }
  }
}

/** Extends a path by a quoted name. It keeps the quotes unless the name is a plain word. */
function pathTo(path: string, quoted: string): string {
  const name = quoted.replace(/^"([\w-]+)"$/, '$1')
  return path ? `${path}.${name}` : name
}

export const fieldsMax = 20_000
const jsonDepthMax = 100
const jsonToken = /"[^"\\]*(?:\\.[^"\\]*)*"|[^\s"[\]{},:]+|[[\]{},:]/g
const opens = (token: string | undefined) => token === '{' || token === '['
const closes = (token: string | undefined) => token === '}' || token === ']'

/** The fields of valid JSON, with numbers and strings as they are written. It throws if the nesting is too deep to be of use. */
function flatten(tokens: string[]): Field[] {
  const out: Field[] = []
  let at = 0
  const next = () => tokens[at++] as string
  const add = (path: string, value: string) => {
    if (out.length <= fieldsMax) out.push({ path, value })
  }
  const visit = (path: string, depth: number) => {
    if (depth > jsonDepthMax) throw new RangeError('the JSON is nested too deeply')
    const token = next()
    if (!opens(token)) return add(path, token)
    if (closes(tokens[at])) return add(path, token + next())
    let index = 0
    do {
      visit(token === '[' ? `${path}[${index++}]` : member(path), depth + 1)
    } while (next() === ',')
  }
  const member = (path: string): string => {
    const name = next()
    next() // the colon
    return pathTo(path, name)
  }
  visit('', 0)
  return out
}

/** Adds line breaks to JSON, and changes nothing else. */
function indent(tokens: string[]): string {
  let depth = 0
  let out = ''
  const line = () => `\n${'  '.repeat(depth)}`
  for (const [i, token] of tokens.entries()) {
    if (opens(token)) {
      depth++
      out += closes(tokens[i + 1]) ? token : token + line()
    } else if (closes(token)) {
      depth--
      out += opens(tokens[i - 1]) ? token : line() + token
    } else out += token === ',' ? `,${line()}` : token === ':' ? ': ' : token
  }
  return out
}

const magic = fromText('k8s\0')

/** The fields of Kubernetes' metadata. Those of other parts are shown by their numbers. */
interface Schema {
  [field: number]: string | [string, Schema] | [string, Schema, 'map' | 'time']
}
const time: Schema = { 1: 'seconds', 2: 'nanos' }
const entry: Schema = { 1: 'key', 2: 'value' }
const metadata: Schema = {
  1: 'name',
  2: 'generateName',
  3: 'namespace',
  4: 'selfLink',
  5: 'uid',
  6: 'resourceVersion',
  7: 'generation',
  8: ['creationTimestamp', time, 'time'],
  9: ['deletionTimestamp', time, 'time'],
  10: 'deletionGracePeriodSeconds',
  11: ['labels', entry, 'map'],
  12: ['annotations', entry, 'map'],
  13: ['ownerReferences', { 1: 'kind', 3: 'name', 4: 'uid', 5: 'apiVersion', 6: 'controller', 7: 'blockOwnerDeletion' }],
  14: 'finalizers',
  17: [
    'managedFields',
    {
      1: 'manager',
      2: 'operation',
      3: 'apiVersion',
      4: ['time', time, 'time'],
      6: 'fieldsType',
      7: ['fieldsV1', { 1: 'raw' }],
      8: 'subresource',
    },
  ],
}
const object: Schema = { 1: ['metadata', metadata] }

function kubernetes(envelope: Bytes): Decoded | undefined {
  const outer = message(envelope)
  const type = outer?.find((f) => f.number === 1)?.bytes
  const raw = outer?.find((f) => f.number === 2)?.bytes
  const [version, kind] = [1, 2].map((n) => utf8((type && message(type)?.find((f) => f.number === n)?.bytes) ?? new Uint8Array()))
  if (!raw || !kind) return undefined
  const fields: Field[] = []
  describe('', raw, object, fields, 0)
  return { kind: clean(`${kind}, ${version}`), fields }
}

interface WireField {
  number: number
  bytes?: Bytes
  value?: bigint
}

/** The fields of a protobuf message, or undefined if it is none. */
export function message(b: Bytes): WireField[] | undefined {
  const out: WireField[] = []
  let at = 0
  const varint = (): bigint | undefined => {
    let value = 0n
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = b[at++]
      if (byte === undefined) return undefined
      value |= BigInt(byte & 0x7f) << shift
      if (byte < 0x80) return value
    }
    return undefined
  }
  while (at < b.length) {
    const tag = varint()
    if (tag === undefined || tag >> 3n === 0n || tag > 0xffffffffn) return undefined
    const number = Number(tag >> 3n)
    const type = Number(tag & 7n)
    if (type === 0) {
      const value = varint()
      if (value === undefined) return undefined
      out.push({ number, value })
      continue
    }
    const length = type === 2 ? varint() : type === 1 ? 8n : type === 5 ? 4n : undefined
    if (length === undefined || length > BigInt(b.length - at)) return undefined
    const bytes = b.subarray(at, at + Number(length))
    at += Number(length)
    if (type === 2) out.push({ number, bytes })
    else out.push({ number, value: bytes.reduceRight((n, x) => (n << 8n) | BigInt(x), 0n) })
  }
  return out
}

const depthMax = 12

function describe(path: string, bytes: Bytes, schema: Schema, out: Field[], depth: number): void {
  const seen = new Map<number, number>()
  const fields = message(bytes) ?? []
  for (const f of fields) {
    if (out.length > fieldsMax) return
    const known = schema[f.number]
    const [name, below, form] = typeof known === 'object' ? known : [known ?? String(f.number), undefined, undefined]
    const nth = seen.get(f.number) ?? 0
    seen.set(f.number, nth + 1)
    const many = form !== 'map' && fields.some((o) => o !== f && o.number === f.number)
    const here = `${path ? `${path}.` : ''}${name}${many ? `[${nth}]` : ''}`
    if (!f.bytes) {
      out.push({ path: here, value: String(f.value) })
      continue
    }
    const parts = below && message(f.bytes)
    const part = (n: number) => parts?.find((x) => x.number === n)
    if (form === 'time') {
      const at = new Date(Number(part(1)?.value ?? 0n) * 1000)
      out.push({ path: here, value: Number.isNaN(at.getTime()) ? 'no time' : at.toISOString().replace('.000Z', 'Z') })
    } else if (form === 'map') {
      out.push({ path: pathTo(here, textOrHex(part(1)?.bytes)), value: textOrHex(part(2)?.bytes) })
    } else if (below) describe(here, f.bytes, below, out, depth + 1)
    else if (typeof known === 'string') out.push({ path: here, value: textOrHex(f.bytes) })
    else guess(here, f.bytes, out, depth)
  }
}

/** A field that no schema has: a message, if it can be one and is not better as text. */
function guess(path: string, bytes: Bytes, out: Field[], depth: number): void {
  const text = utf8(bytes)
  if (text !== undefined && !/[^\P{Cc}\n\r\t]/u.test(text)) {
    out.push({ path, value: textOrHex(bytes) })
  } else if (depth < depthMax && message(bytes)?.length) {
    describe(path, bytes, {}, out, depth + 1)
  } else {
    out.push({ path, value: hex(bytes) })
  }
}

const hex = (bytes: Bytes) => `hex ${[...bytes].map((b) => b.toString(16).padStart(2, '0')).join(' ')}`

function textOrHex(bytes: Bytes = new Uint8Array()): string {
  const text = utf8(bytes)
  return text === undefined ? hex(bytes) : `"${valueText(text)}"`
}
