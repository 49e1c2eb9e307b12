// The drawing of the heat map: rows of keys, columns of time.

import { useEffect, useRef, useState } from 'preact/hooks'
import type { Area, Cell, Group } from './heatrows'
import { useDark } from './parts'
import { num, time } from './text'
import type { HeatResponse as Heat } from './types'

type Colour = [number, number, number]

// From no heat to the most. They get steadily darker on white, and brighter on black, so that the order can also
// be seen without colours.
const light: Colour[] = [
  [246, 246, 244],
  [253, 226, 172],
  [246, 165, 95],
  [214, 83, 80],
  [137, 33, 107],
  [45, 11, 89],
]
const dark: Colour[] = [
  [26, 29, 34],
  [58, 28, 92],
  [134, 38, 103],
  [211, 72, 67],
  [247, 142, 52],
  [252, 232, 140],
]

export function colour(share: number, onDark: boolean): Colour {
  const steps = onDark ? dark : light
  const at = Math.min(1, Math.max(0, share)) * (steps.length - 1)
  const i = Math.min(steps.length - 2, Math.floor(at))
  const [a, b] = [steps[i] as Colour, steps[i + 1] as Colour]
  return a.map((v, k) => Math.round(v + ((b[k] as number) - v) * (at - i))) as Colour
}

export const shareOf = (value: number, top: number, log: boolean): number =>
  value <= 0 || top <= 0 ? 0 : log ? Math.log1p((value / top) * 99) / Math.log(100) : value / top

const leftOf = (wide: boolean) => (wide ? 190 : 96)
const below = 22

export function HeatMap(p: {
  heat: Heat
  top: number
  log: boolean
  groups: Group[]
  marked: Area | undefined
  /** The pointer is over a cell, or has left the map. */
  hover: (cell: Cell | undefined) => void
  select: (cell: Cell) => void
  zoom: (area: Area) => void
  out: () => void
  back: () => void
}) {
  const canvas = useRef<HTMLCanvasElement>(null)
  const [width, setWidth] = useState(0)
  const [drag, setDrag] = useState<Area | undefined>(undefined)
  const onDark = useDark()
  const rows = p.heat.rows ?? []
  const columns = p.heat.columns ?? []
  const left = leftOf(width > 700)
  const height = Math.min(900, Math.max(280, Math.round(width * 0.38)))

  useEffect(() => {
    const box = canvas.current?.parentElement
    if (!box) return
    const look = new ResizeObserver(() => setWidth(Math.floor(box.clientWidth)))
    look.observe(box)
    return () => look.disconnect()
  }, [])

  useEffect(() => {
    const c = canvas.current
    const g = c?.getContext('2d')
    if (!c || !g || width === 0) return
    const scale = devicePixelRatio
    c.width = width * scale
    c.height = (height + below) * scale
    g.scale(scale, scale)
    draw(g, p.heat, p.groups, { left, width: width - left, height, top: p.top, log: p.log, onDark })
    const mark = (a: Area, fill: boolean) => {
      const x = (n: number) => left + (n * (width - left)) / columns.length
      const y = (n: number) => (n * height) / rows.length
      const box = [
        x(a.from.column),
        y(a.from.row),
        x(a.to.column + 1) - x(a.from.column),
        y(a.to.row + 1) - y(a.from.row),
      ] as const
      g.strokeStyle = onDark ? '#fff' : '#000'
      g.lineWidth = 1.5
      g.strokeRect(...box)
      g.fillStyle = onDark ? '#ffffff30' : '#00000020'
      if (fill) g.fillRect(...box)
    }
    if (drag) mark(ordered(drag), true)
    else if (p.marked) mark(p.marked, false)
  }, [p.heat, p.groups, p.top, p.log, p.marked, drag, width, height, left, onDark, rows.length, columns.length])

  const cellAt = (e: PointerEvent): Cell => {
    const box = (e.currentTarget as HTMLElement).getBoundingClientRect()
    const clamp = (n: number, max: number) => Math.min(max - 1, Math.max(0, Math.floor(n)))
    return {
      row: clamp(((e.clientY - box.top) / height) * rows.length, rows.length),
      column: clamp(((e.clientX - box.left - left) / (width - left)) * columns.length, columns.length),
    }
  }
  const { from: first, to: last } = p.marked ?? { from: newest(columns.length), to: newest(columns.length) }
  const move = (rowsDown: number, columnsRight: number) => {
    const at = rowsDown > 0 ? last : first
    const within = (n: number, max: number) => Math.min(max - 1, Math.max(0, n))
    p.select({ row: within(at.row + rowsDown, rows.length), column: within(at.column + columnsRight, columns.length) })
  }
  const onKeyDown = (e: KeyboardEvent) => {
    const step = e.shiftKey ? 10 : 1
    const acts: Record<string, () => void> = {
      ArrowUp: () => move(-step, 0),
      ArrowDown: () => move(step, 0),
      ArrowLeft: () => move(0, -step),
      ArrowRight: () => move(0, step),
      '+': () => p.zoom(around(first, rows.length, columns.length)),
      '=': () => acts['+']?.(),
      '-': p.out,
      Escape: p.back,
    }
    const act = acts[e.key]
    if (!act || e.ctrlKey || e.metaKey || e.altKey) return
    e.preventDefault()
    act()
  }
  return (
    <div class="heatmap">
      {/* biome-ignore lint/a11y/noInteractiveElementToNoninteractiveRole: an application is interactive */}
      <canvas
        ref={canvas}
        style={{ height: `${height + below}px` }}
        tabIndex={0}
        role="application"
        aria-label="Heat map. Arrow keys move, plus and minus zoom, Escape clears the selection or goes back. The table view has the same data."
        onKeyDown={onKeyDown}
        onPointerDown={(e) => {
          e.currentTarget.setPointerCapture(e.pointerId)
          const at = cellAt(e)
          setDrag({ from: at, to: at })
        }}
        onPointerMove={(e) => (drag ? setDrag({ ...drag, to: cellAt(e) }) : e.pointerType === 'mouse' && p.hover(cellAt(e)))}
        onPointerLeave={() => p.hover(undefined)}
        onPointerUp={() => {
          if (!drag) return
          const area = ordered(drag)
          setDrag(undefined)
          if (area.to.column - area.from.column + area.to.row - area.from.row > 2) p.zoom(area)
          else p.select(drag.from)
        }}
        onPointerCancel={() => setDrag(undefined)}
      />
    </div>
  )
}

const newest = (columns: number): Cell => ({ row: 0, column: columns - 1 })

const ordered = ({ from: a, to: b }: Area): Area => ({
  from: { row: Math.min(a.row, b.row), column: Math.min(a.column, b.column) },
  to: { row: Math.max(a.row, b.row), column: Math.max(a.column, b.column) },
})

/** Half of the rows and columns, around a cell. */
function around(at: Cell, rows: number, columns: number): Area {
  const part = (n: number, all: number) => {
    const from = Math.min(Math.max(0, n - Math.floor(all / 4)), Math.ceil(all / 2))
    return [from, Math.min(all - 1, from + Math.ceil(all / 2))] as const
  }
  const [top, bottom] = part(at.row, rows)
  const [first, last] = part(at.column, columns)
  return { from: { row: top, column: first }, to: { row: bottom, column: last } }
}

function draw(
  g: CanvasRenderingContext2D,
  heat: Heat,
  groups: Group[],
  o: { left: number; width: number; height: number; top: number; log: boolean; onDark: boolean },
): void {
  const { rows = [], columns = [], heat: values = [] } = heat
  const soft = o.onDark ? '#9aa4b0' : '#5b6470'
  g.clearRect(0, 0, o.left + o.width, o.height + below)
  const x = (c: number) => o.left + Math.round((c * o.width) / columns.length)
  const y = (r: number) => Math.round((r * o.height) / rows.length)
  const unknown = hatching(g, soft)
  for (let r = 0; r < rows.length; r++) {
    for (let c = 0; c < columns.length; c++) {
      const value = values[r * columns.length + c] ?? -1
      const box = [x(c), y(r), x(c + 1) - x(c), y(r + 1) - y(r)] as const
      g.fillStyle = `rgb(${colour(value < 0 ? 0 : shareOf(value, o.top, o.log), o.onDark)})`
      g.fillRect(...box)
      if (value < 0) {
        g.fillStyle = unknown
        g.fillRect(...box)
      }
    }
  }
  g.font = '12px system-ui, sans-serif'
  g.fillStyle = soft
  g.textBaseline = 'top'
  const placed: number[] = []
  // The busiest groups come first, so they get a label when there is no room for all.
  for (const l of groups.filter((group) => group.row >= 0)) {
    const at = Math.min(y(l.row), o.height - 14)
    if (placed.some((p) => Math.abs(p - at) < 15)) continue
    g.fillText(fitted(g, l.rest ? `${l.label} (other)` : l.label, o.left - 10), 0, at + 2)
    g.fillRect(o.left - 6, y(l.row), 6, 1)
    placed.push(at)
  }
  const marks = Math.min(columns.length, Math.max(2, Math.floor(o.width / 110)))
  for (let i = 0; i < marks; i++) {
    const c = Math.floor((i * columns.length) / marks)
    g.fillRect(x(c), o.height, 1, 4)
    g.fillText(time(num(columns[c]?.from_unix) * 1000, false), x(c) + 3, o.height + 6)
  }
}

function fitted(g: CanvasRenderingContext2D, text: string, width: number): string {
  if (g.measureText(text).width <= width) return text
  let n = text.length
  while (n > 1 && g.measureText(`${text.slice(0, n)}…`).width > width) n--
  return `${text.slice(0, n)}…`
}

function hatching(g: CanvasRenderingContext2D, line: string): CanvasPattern | string {
  const tile = document.createElement('canvas')
  tile.width = tile.height = 8
  const t = tile.getContext('2d')
  if (!t) return 'transparent'
  t.strokeStyle = line
  t.globalAlpha = 0.45
  t.beginPath()
  for (const d of [-8, 0, 8]) {
    t.moveTo(d, 8)
    t.lineTo(d + 8, 0)
  }
  t.stroke()
  return g.createPattern(tile, 'repeat') ?? 'transparent'
}

/** The colours from nothing to the most. */
export function Scale({ log }: { log: boolean }) {
  const canvas = useRef<HTMLCanvasElement>(null)
  const onDark = useDark()
  useEffect(() => {
    const g = canvas.current?.getContext('2d')
    if (!g) return
    for (let i = 0; i < 100; i++) {
      g.fillStyle = `rgb(${colour(shareOf(i, 100, log), onDark)})`
      g.fillRect(i, 0, 1, 10)
    }
  }, [log, onDark])
  return (
    <span aria-hidden="true">
      <canvas ref={canvas} class="scale" width={100} height={10} />
    </span>
  )
}
