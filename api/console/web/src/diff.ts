// What has changed between two values.

import { type Bytes, cleanText, compare, hexDump, utf8 } from './bytes'
import { decode } from './decode'

export interface Line {
  /** '⋯' stands for unchanged lines that are left out. */
  sign: '+' | '-' | ' ' | '⋯'
  text: string
}

export type Difference = { lines: Line[]; form: 'decoded' | 'stored' | 'hex' } | 'unchanged' | 'too large'

/** Compares two values in the most readable form in which they differ. Decoding drops details, but a hex dump drops none. */
export function difference(before: Bytes, after: Bytes): Difference {
  if (compare(before, after) === 0) return 'unchanged'
  const forms = [
    ['decoded', (value: Bytes) => decode(value).text],
    ['stored', (value: Bytes) => utf8(value)],
    ['hex', hexDump],
  ] as const
  for (const [form, textOf] of forms) {
    const [a, b] = [textOf(before), textOf(after)]
    if (a === undefined || b === undefined || a === b) continue
    const lines = diffLines(...escaped(a, b))
    return lines ? { lines, form } : 'too large'
  }
  throw new Error('different bytes have the same hex dump')
}

/** Escapes invisible characters. If there are any, it also escapes backslashes, or `\r` could be either. */
function escaped(a: string, b: string): [string, string] {
  if (cleanText(a) === a && cleanText(b) === b) return [a, b]
  const exact = (text: string) => cleanText(text.replaceAll('\\', '\\\\'))
  return [exact(a), exact(b)]
}

const context = 2
const editsMax = 3000

/** The lines in which two texts differ, with some around them. Undefined: too many differ. */
export function diffLines(before: string, after: string): Line[] | undefined {
  const all = editScript(before.split('\n'), after.split('\n'))
  if (!all) return undefined
  const out: Line[] = []
  let last = -1
  for (const [i, line] of all.entries()) {
    const nearChange = all.slice(Math.max(0, i - context), i + context + 1).some((near) => near.sign !== ' ')
    if (!nearChange) continue
    if (last >= 0 && i > last + 1) out.push({ sign: '⋯', text: '' })
    out.push(line)
    last = i
  }
  return out
}

/**
 * How far into `a` the paths with a number of edits get, for each number of insertions among those edits.
 * This is the frontier of Myers' algorithm, whose cost grows with the edits rather than with the square of the lines.
 */
type Frontier = Int32Array

/** Reports whether the furthest path with so many insertions ends with one, given the frontier with one edit less. */
function endsWithInsertion(previous: Frontier, insertions: number): boolean {
  const [viaInsertion = -1, viaDeletion = -1] = [previous[insertions - 1], previous[insertions]]
  return viaInsertion > viaDeletion
}

function editScript(a: string[], b: string[]): Line[] | undefined {
  const frontiers: Frontier[] = []
  for (let edits = 0; edits <= editsMax; edits++) {
    const previous = frontiers.at(-1)
    const frontier = new Int32Array(edits + 1)
    frontiers.push(frontier)
    for (let insertions = 0; insertions <= edits; insertions++) {
      const shift = 2 * insertions - edits // line x of a faces line x + shift of b
      let x = previous ? afterEdit(previous, insertions) : 0
      while (x < a.length && a[x] === b[x + shift]) x++
      frontier[insertions] = x
      if (x === a.length && x + shift === b.length) return traceBack(a, b, frontiers, insertions)
    }
  }
  return undefined
}

/** The position in `a` right after the last edit of a path. */
function afterEdit(previous: Frontier, insertions: number): number {
  if (endsWithInsertion(previous, insertions)) return previous[insertions - 1] as number
  return (previous[insertions] as number) + 1
}

function traceBack(a: string[], b: string[], frontiers: Frontier[], allInsertions: number): Line[] {
  const out: Line[] = []
  let [x, y, insertions] = [a.length, b.length, allInsertions]
  const keepDownTo = (end: number) => {
    for (; x > end; x--, y--) out.push({ sign: ' ', text: a[x - 1] as string })
  }
  for (const previous of frontiers.slice(0, -1).reverse()) {
    keepDownTo(afterEdit(previous, insertions))
    if (endsWithInsertion(previous, insertions)) {
      out.push({ sign: '+', text: b[--y] as string })
      insertions--
    } else {
      out.push({ sign: '-', text: a[--x] as string })
    }
  }
  keepDownTo(0)
  return out.reverse()
}
