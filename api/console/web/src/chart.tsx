// A time series chart. Its legend shows the values under the cursor, or else the latest ones.

import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import { useDark } from './parts'
import type { Sample } from './samples'
import { time } from './text'
import type { Rates } from './types'

export interface Series {
  name: string
  /** null: no value, such as a latency without requests. */
  of: (r: Rates) => number | null
}

const height = 210
/** Series differ in dash pattern as well as color. The legend's keys repeat these in CSS. */
const dashes = [[], [6, 3], [2, 3]]

interface Props {
  name: string
  series: Series[]
  samples: Sample[]
  format: (value: number) => string
}

export function Chart(p: Props) {
  const box = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot | undefined>(undefined)
  const [cursor, setCursor] = useState<number | undefined>(undefined)
  const dark = useDark()

  useEffect(() => {
    const el = box.current
    if (!el) return
    const u = new uPlot(options(p, el, setCursor), [[], ...p.series.map(() => [])], el)
    plot.current = u
    const resize = new ResizeObserver(() => u.setSize({ width: el.clientWidth, height }))
    resize.observe(el)
    return () => {
      resize.disconnect()
      u.destroy()
    }
  }, [dark])
  useEffect(() => {
    const values = p.series.map((series) => p.samples.map((s) => (s.rates ? series.of(s.rates) : null)))
    plot.current?.setData([p.samples.map((s) => s.at / 1000), ...values])
  }, [p.samples, dark])

  const last = p.samples.length - 1
  const index = Math.min(cursor ?? last, last)
  const sample = p.samples[index]
  const text = (s: Series) => {
    const value = sample?.rates ? s.of(sample.rates) : null
    return value === null ? '–' : p.format(value)
  }
  const onKeyDown = (e: KeyboardEvent) => {
    const to = { ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: last }[e.key]
    const target = p.samples[to ?? -1]
    if (!target || !plot.current) return
    e.preventDefault()
    plot.current.setCursor({ left: plot.current.valToPos(target.at / 1000, 'x'), top: 0 })
    setCursor(to)
  }
  return (
    <section class="card chart" aria-label={p.name}>
      <h2>
        {p.name} {sample && <time class="soft">{time(sample.at)}</time>}
      </h2>
      <div
        ref={box}
        class="plot"
        tabIndex={0}
        role="slider"
        aria-label={`${p.name} over time`}
        aria-valuemin={0}
        aria-valuemax={Math.max(0, last)}
        aria-valuenow={Math.max(0, index)}
        aria-valuetext={sample && `${time(sample.at)}: ${p.series.map((s) => `${s.name} ${text(s)}`).join(', ')}`}
        onKeyDown={onKeyDown}
        onBlur={() => plot.current?.setCursor({ left: -10, top: -10 })}
      />
      <ul class="series">
        {p.series.map((s) => (
          <li key={s.name}>
            {s.name} <b>{text(s)}</b>
          </li>
        ))}
      </ul>
    </section>
  )
}

function options(p: Props, el: HTMLElement, setCursor: (index: number | undefined) => void): uPlot.Options {
  const css = (name: string) => getComputedStyle(el).getPropertyValue(name)
  const line = { stroke: css('--line'), width: 1 }
  const axis = { stroke: css('--soft'), font: '11px system-ui, sans-serif', grid: line, ticks: { ...line, size: 4 } }
  return {
    width: el.clientWidth,
    height,
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'overview' } },
    scales: {
      x: { range: (_, min, max) => [Math.min(min, max - 60), max] },
      y: { range: (_, __, max) => [0, max > 0 ? max * 1.1 : 1] },
    },
    axes: [
      { ...axis, size: 24, space: 80, values: (_, at, __, ___, step) => at.map((t) => time(t * 1000, step < 60)) },
      { ...axis, size: 68, space: 28, values: (_, at) => at.map(p.format) },
    ],
    series: [
      {},
      ...p.series.map((s, i) => ({
        label: s.name,
        stroke: css(`--series-${i}`),
        dash: dashes[i],
        width: 2,
        points: { show: false },
      })),
    ],
    hooks: { setCursor: [(u) => setCursor(u.cursor.idx ?? undefined)] },
  }
}
