// Values as people read them: JSON, text, and the envelope in which Kubernetes keeps its objects.

import { type Bytes, cleanText, fromText, startsWith, utf8 } from './bytes'

/** A value, line by line: a path and what is there. */
export interface Field {
  path: string
  value: string
}

export interface Decoded {
  /** What it is, such as "Pod, v1". */
  kind: string
  fields: Field[] | undefined
  text: string | undefined
}

export function decode(value: Bytes): Decoded {
  const text = utf8(value)
  if (startsWith(value, magic)) {
    const object = kubernetes(value.subarray(magic.length))
    if (object) return object
  }
  if (text !== undefined && /^\s*[[{]/.test(text)) {
    try {
      const json = JSON.parse(text)
      const fields: Field[] = []
      flatten('', json, fields)
      const name = typeof json.kind === 'string' ? `${json.kind}, ${json.apiVersion}` : 'JSON'
      // The text is what is stored. Parsed numbers may have lost digits, so only the line breaks are made here.
      return { kind: cleanText(name), fields, text: cleanText(indent(text)) }
    } catch {
      // then it is text
    }
  }
  if (text === undefined || text.includes('\0')) return { kind: 'binary', fields: undefined, text: undefined }
  return { kind: 'text', fields: undefined, text: cleanText(text) }
}

const fieldsMax = 5000

function flatten(path: string, value: unknown, out: Field[]): void {
  if (out.length >= fieldsMax) return
  if (value !== null && typeof value === 'object') {
    const all = Object.entries(value)
    for (const [k, v] of all) flatten(Array.isArray(value) ? `${path}[${k}]` : path ? `${path}.${k}` : k, v, out)
    if (all.length > 0) return
  }
  out.push({ path: cleanText(path), value: cleanText(typeof value === 'string' ? value : JSON.stringify(value)) })
}

/** Adds line breaks to JSON, and changes nothing else. */
function indent(json: string): string {
  let depth = 0
  let out = ''
  const line = () => `\n${'  '.repeat(depth)}`
  for (const [token] of json.matchAll(/"(?:[^"\\]|\\.)*"|[^\s"[\]{},:]+|[[\]{},:]/g)) {
    if (token === '{' || token === '[') {
      depth++
      out += token + line()
    } else if (token === '}' || token === ']') {
      depth--
      out = /[[{]\s*$/.test(out.slice(-80)) ? out.trimEnd() + token : out + line() + token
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
  const out = fields.map((f) => ({ path: cleanText(f.path), value: cleanText(f.value) }))
  return { kind: cleanText(`${kind}, ${version}`), fields: out, text: out.map((f) => `${f.path}: ${f.value}`).join('\n') }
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
    if (out.length >= fieldsMax) return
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
      out.push({
        path: `${here}.${utf8(part(1)?.bytes ?? new Uint8Array())}`,
        value: utf8(part(2)?.bytes ?? new Uint8Array()) ?? '',
      })
    } else if (below) describe(here, f.bytes, below, out, depth + 1)
    else if (typeof known === 'string') out.push({ path: here, value: utf8(f.bytes) ?? 'binary' })
    else guess(here, f.bytes, out, depth)
  }
}

/** A field that no schema has: a message, if it can be one and is not better as text. */
function guess(path: string, bytes: Bytes, out: Field[], depth: number): void {
  const text = utf8(bytes)
  if (text !== undefined && !/[^\P{Cc}\n\r\t]/u.test(text)) {
    out.push({ path, value: text })
  } else if (depth < depthMax && message(bytes)?.length) {
    describe(path, bytes, {}, out, depth + 1)
  } else {
    const hex = [...bytes.subarray(0, 32)].map((b) => b.toString(16).padStart(2, '0')).join(' ')
    out.push({ path, value: `${hex}${bytes.length > 32 ? ` … ${bytes.length} bytes` : ''}` })
  }
}

export interface Change {
  sign: '+' | '-' | ' '
  line: string
}

const diffMax = 1500

/** The lines in which two texts differ, each with two lines around it. Undefined: they are too long. */
export function difference(before: string, after: string): Change[] | undefined {
  const a = before.split('\n')
  const b = after.split('\n')
  let head = 0
  while (head < a.length && head < b.length && a[head] === b[head]) head++
  let tail = 0
  while (tail < a.length - head && tail < b.length - head && a[a.length - 1 - tail] === b[b.length - 1 - tail]) tail++
  const x = a.slice(head, a.length - tail)
  const y = b.slice(head, b.length - tail)
  if (x.length > diffMax || y.length > diffMax) return undefined
  // common[i][j]: lines that x from i and y from j have in common
  const common = Array.from({ length: x.length + 1 }, () => new Uint16Array(y.length + 1))
  const at = (i: number, j: number) => common[i]?.[j] ?? 0
  for (let i = x.length - 1; i >= 0; i--) {
    for (let j = y.length - 1; j >= 0; j--) {
      ;(common[i] as Uint16Array)[j] = x[i] === y[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1))
    }
  }
  const out: Change[] = a.slice(Math.max(0, head - 2), head).map((line) => ({ sign: ' ', line }))
  for (let i = 0, j = 0; i < x.length || j < y.length; ) {
    if (i < x.length && j < y.length && x[i] === y[j]) {
      out.push({ sign: ' ', line: x[i] as string })
      i++
      j++
    } else if (i < x.length && (j === y.length || at(i + 1, j) >= at(i, j + 1))) out.push({ sign: '-', line: x[i++] as string })
    else out.push({ sign: '+', line: y[j++] as string })
  }
  const rest = a.slice(a.length - tail, a.length - tail + 2).map((line): Change => ({ sign: ' ', line }))
  return [...out, ...rest].filter(
    (c, i, all) => c.sign !== ' ' || all.slice(Math.max(0, i - 2), i + 3).some((o) => o.sign !== ' '),
  )
}
