// What has changed between two values.

import { diffArrays, diffWordsWithSpace } from 'diff'
import { type Bytes, compare, hexDump } from './bytes'
import { decode } from './decode'

export interface Line {
  /** '⋯' stands for unchanged lines that are left out. */
  sign: '+' | '-' | ' ' | '⋯'
  text: string
  /** The line that this one replaces, or is replaced by. */
  partner?: string
}

export interface Difference {
  lines: Line[]
  form: 'text' | 'fields' | 'hex'
}

/** Compares two values in the most readable form in which they differ, or as `bytes`. Undefined: they are equal. */
export function difference(before: Bytes, after: Bytes, bytes = false): Difference | undefined {
  if (compare(before, after) === 0) return undefined
  if (!bytes) {
    const [a, b] = [decode(before), decode(after)]
    if (a.text !== undefined && b.text !== undefined) return { lines: diffLines(a.text, b.text), form: 'text' }
    const [was, is] = [a, b].map(({ fields }) => fields?.map((f) => `${f.path}: ${f.value}`).join('\n'))
    if (was && is && was !== is) return { lines: diffLines(was, is), form: 'fields' }
  }
  return { lines: diffLines(hexDump(before), hexDump(after)), form: 'hex' }
}

const context = 2
// The cost of a diff grows with the square of its edits. Beyond these limits, everything counts as replaced.
const lineEditsMax = 1000
const wordEditsMax = 200

/** The lines in which two texts differ, with some around them. */
export function diffLines(before: string, after: string): Line[] {
  const all = allLines(before.split('\n'), after.split('\n'))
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

function allLines(before: string[], after: string[]): Line[] {
  const changes = diffArrays(before, after, { maxEditLength: lineEditsMax })
  if (!changes) return replace(before, after)
  return changes.flatMap(({ added, removed, value }, i): Line[] => {
    const [previous, next] = [changes[i - 1], changes[i + 1]]
    if (removed) return replace(value, next?.added ? next.value : [])
    if (added) return previous?.removed ? [] : replace([], value)
    return value.map((text) => ({ sign: ' ', text }))
  })
}

/** Puts each removed line next to the added line in the same position. */
function replace(removed: string[], added: string[]): Line[] {
  const out: Line[] = []
  for (let i = 0; i < Math.max(removed.length, added.length); i++) {
    const [was, is] = [removed[i], added[i]]
    if (was !== undefined) out.push({ sign: '-', text: was, partner: is })
    if (is !== undefined) out.push({ sign: '+', text: is, partner: was })
  }
  return out
}

/** Divides a line into the words that its partner has too, and the others. */
export function wordsOf({ text, partner }: Line): { text: string; changed: boolean }[] {
  const words = partner === undefined ? undefined : diffWordsWithSpace(partner, text, { maxEditLength: wordEditsMax })
  if (!words) return [{ text, changed: false }]
  return words.filter((w) => !w.removed).map((w) => ({ text: w.value, changed: w.added }))
}
