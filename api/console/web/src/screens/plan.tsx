// What placement does, what it will do, and what it does not do, with the reasons.

import { admin } from '../api'
import { addressed, fromBase64, keyText } from '../bytes'
import { Change, type Proposal } from '../change'
import { isReadOnly, nodeName, usePoll } from '../data'
import { Acts, AsOf, Link, Meter, Missing, Prose, Table } from '../parts'
import { change, route } from '../route'
import { count, duration, num, percent, plural, sentence, size, time } from '../text'
import type {
  BalanceHistory,
  BalanceSetResponse,
  PlanReply as Data,
  JobRecord as Job,
  OverviewResponse,
  PlanStep,
  Rebalancing,
  SettingsResponse,
  StepTotals,
} from '../types'
import { ToleranceByRule } from './rules'

const schedulers: Record<string, string> = {
  finish: 'completes moves that are in progress',
  repair: 'replaces lost replicas',
  drain: 'moves leaders off draining nodes',
  decommission: 'moves replicas off decommissioning nodes',
  split: 'splits large or hot ranges',
  spread: 'spreads replicas across zones, racks and hosts',
  replicas: 'balances replicas across nodes',
  hot: 'balances write load across nodes',
  leaders: 'places leaders according to the leader policy',
  merge: 'merges adjacent ranges',
}

const id = (s: PlanStep) => [s.kind, s.range_id, s.node, s.remove, s.scheduler, s.reason].join(' ')

export const RangeLink = ({ id }: { id: string | undefined }) => (
  <Link to="ranges" params={{ search: id, range: id }}>
    {id}
  </Link>
)

export function Plan() {
  const plan = usePoll('plan', (s) => admin<Data>('plan', { history: true }, s), 5000)
  const act = route.value.params.do
  const open = (to: string | undefined) => change({ do: to, names: undefined }, true)
  const data = plan.data
  const jobs = data?.jobs ?? []
  return (
    <>
      <h1>Plan</h1>
      <AsOf of={plan}>
        <Acts now={act} acts={['pause', 'resume', 'settings']} open={open} />
      </AsOf>
      {(act === 'pause' || act === 'resume') && (
        <Pause key={act} on={act === 'pause'} close={() => open(undefined)} done={plan.reload} />
      )}
      {act === 'settings' && <Settings />}
      {act?.startsWith('end ') && (
        <End key={act} job={jobs.find((j) => `end ${j.id}` === act)} close={() => open(undefined)} done={plan.reload} />
      )}
      <Missing of={plan} />
      {data && (
        <>
          {data.fault_tolerance?.text && <p>Failures tolerated: {data.fault_tolerance.text}.</p>}
          <ToleranceByRule of={data.fault_tolerance} />
          {(data.history || data.rebalancing) && <h2>Rebalancing</h2>}
          {data.history && <Rest of={data.history} />}
          {data.rebalancing && <Progress of={data.rebalancing} />}
          <h2>In progress</h2>
          <Table
            name="In progress"
            rows={data.under_way ?? []}
            id={id}
            empty="No steps are in progress."
            columns={[
              { head: 'Step', cell: (s) => s.text, kind: 'wide' },
              { head: 'Scheduler', cell: (s) => s.scheduler },
              {
                head: 'Progress',
                cell: (s) =>
                  num(s.total_bytes) > 0
                    ? `${percent(num(s.done_bytes) / num(s.total_bytes))} of ${size(s.total_bytes)}`
                    : 'unknown',
                kind: 'num',
              },
              { head: 'Elapsed', cell: (s) => duration(s.since_ms), kind: 'num' },
              { head: 'Reason', cell: (s) => s.reason, kind: 'wide' },
            ]}
          />
          {jobs.length > 0 && (
            <>
              <h2>Operator jobs and pins</h2>
              <Table
                name="Jobs"
                rows={jobs}
                id={(j) => j.id}
                columns={[
                  { head: 'Job', cell: (j) => j.id, kind: 'num' },
                  { head: 'Description', cell: jobText, kind: 'wide' },
                  {
                    head: 'Actions',
                    cell: (j) => <Acts now={act} acts={[[`end ${j.id}`, 'cancel']]} open={open} />,
                    kind: 'acts',
                  },
                ]}
              />
            </>
          )}
          <h2>Pending</h2>
          <Table
            name="Pending"
            rows={data.steps ?? []}
            id={id}
            empty="No steps are pending."
            columns={[
              { head: 'Step', cell: (s) => s.text, kind: 'wide' },
              { head: 'Scheduler', cell: (s) => s.scheduler },
              { head: 'Reason', cell: (s) => s.reason, kind: 'wide' },
            ]}
          />
          <h2>Queued or blocked</h2>
          <Refusals data={data} />
          {data.history && <Past of={data.history} />}
          <Ask />
        </>
      )}
    </>
  )
}

/** Whether rebalancing is over. The time is the browser's, like all others on the page. */
function Rest({ of }: { of: BalanceHistory }) {
  const since = num(of.rest_since_unix_ms)
  return <p>{since > 0 ? `At rest since ${time(since)}` : <Prose text={sentence(of.text ?? '')} />}.</p>
}

const totalsText = (t: StepTotals | undefined) =>
  num(t?.steps) === 0 ? 'none' : plural(num(t?.steps), 'step') + (num(t?.copies) > 0 ? `, ${size(t?.bytes)} copied` : '')

const dayMs = 24 * 60 * 60 * 1000
const changesShown = 20

/** The steps of the last day by cause, and the most recent changes. */
function Past({ of }: { of: BalanceHistory }) {
  const since = num(of.since_unix_ms)
  return (
    <>
      <h2>Steps by cause</h2>
      <Table
        name="Steps by cause"
        rows={of.causes ?? []}
        id={(c) => c.cause ?? ''}
        empty="No steps in the last day."
        columns={[
          { head: 'Cause', cell: (c) => c.cause },
          { head: 'Last hour', cell: (c) => totalsText(c.hour), kind: 'num' },
          { head: 'Last day', cell: (c) => totalsText(c.day), kind: 'num' },
          { head: 'Meaning', cell: (c) => c.meaning, kind: 'wide' },
        ]}
      />
      {Date.now() - since < dayMs && <p class="soft">The record began at {time(since)}.</p>}
      <h2>Recent changes</h2>
      <Table
        name="Recent changes"
        rows={(of.changes ?? []).slice(0, changesShown)}
        id={(c) => [c.time_unix_ms, c.range_id, c.text].join(' ')}
        empty="No range has moved, split, merged or had its leader transferred."
        columns={[
          { head: 'Time', cell: (c) => time(num(c.time_unix_ms)) },
          { head: 'Range', cell: (c) => <RangeLink id={c.range_id} />, kind: 'num' },
          { head: 'Change', cell: (c) => c.text },
          { head: 'Copied', cell: (c) => (num(c.bytes) > 0 ? size(c.bytes) : ''), kind: 'num' },
          { head: 'Cause', cell: (c) => c.cause },
          { head: 'Reason', cell: (c) => c.reason, kind: 'wide' },
        ]}
      />
    </>
  )
}

function jobText(j: Job): string {
  if (j.kind === 'move') return `move range ${j.range_id} from ${nodeName(j.from)} to ${nodeName(j.to)}`
  if (j.kind === 'merge') return `merge range ${j.range_id} with range ${j.other}`
  const start = keyText(addressed(fromBase64(j.start)).key)
  const parts = [
    j.kind,
    num(j.range_id) > 0 ? `range ${j.range_id}` : start && `the ranges from ${start}`,
    num(j.until_unix) > 0 && `until ${time(num(j.until_unix) * 1000)}`,
    j.pending && `(${plural(j.pending, 'range')} left)`,
  ]
  return parts.filter(Boolean).join(' ')
}

/** Refusals for the same reason are one line. */
function Refusals({ data }: { data: Data }) {
  const groups = new Map<string, PlanStep[]>()
  for (const r of data.refusals ?? []) {
    const by = `${r.scheduler}: ${r.reason}`
    groups.set(by, [...(groups.get(by) ?? []), r])
  }
  return (
    <>
      <Table
        name="Blocked"
        rows={[...groups.values()]}
        id={(g) => id(g[0] as PlanStep)}
        empty="No steps are queued or blocked."
        columns={[
          { head: 'Scheduler', cell: (g) => g[0]?.scheduler },
          { head: 'Reason', cell: (g) => g[0]?.reason, kind: 'wide' },
          { head: 'Affects', cell: (g) => <Affected steps={g} /> },
        ]}
      />
      {num(data.more_refusals) > 0 && <p class="soft">{count(data.more_refusals)} more are not listed.</p>}
    </>
  )
}

/** The ranges that are blocked for one reason or, if it is not about ranges, the nodes. */
function Affected({ steps }: { steps: PlanStep[] }) {
  const distinct = (field: 'range_id' | 'node') => [...new Set(steps.flatMap((s) => (num(s[field]) > 0 ? [s[field]] : [])))]
  const ranges = distinct('range_id')
  const all = ranges.length > 0 ? ranges : distinct('node')
  if (all.length === 0) return <>the whole cluster</>
  return (
    <span class="ids">
      <span class="soft">{(ranges.length > 0 ? 'range' : 'node') + (all.length > 1 ? 's' : '')}</span>
      {all.slice(0, 6).map((id) =>
        ranges.length > 0 ? (
          <RangeLink key={id} id={id} />
        ) : (
          <Link key={id} to="nodes" params={{ node: id }}>
            {nodeName(id)}
          </Link>
        ),
      )}
      {all.length > 6 && <span class="soft">and {count(all.length - 6)} more</span>}
    </span>
  )
}

/** What remains of the rebalancing, the estimate, and what it waits for. */
export function Progress({ of }: { of: Rebalancing }) {
  const done = num(of.replicas_done)
  const all = done + num(of.replicas_left)
  return (
    <div class="progress">
      {all > 0 && (
        <div class="head">
          <Meter share={done / all} tone={of.blocked ? 'warn' : undefined} />
          <span>
            {count(done)} of {plural(all, 'replica')}
          </span>
          {of.blocked && <span class="pill warn">blocked</span>}
        </div>
      )}
      <p>{sentence(of.text ?? '')}</p>
      {of.waits_for?.map((text) => (
        <p key={text} class={of.blocked ? 'warn' : 'soft'}>
          Waiting: <Prose text={text} />
        </p>
      ))}
    </div>
  )
}

/** Placement's answer to "why is range 7 where it is?" */
export function Why({ range, node }: { range?: string; node?: string }) {
  const why = usePoll(`why ${range} ${node}`, (s) =>
    admin<Data>('plan', range ? { range_id: range, history: true } : { node }, s),
  )
  return (
    <div class="why" aria-live="polite">
      <Missing of={why} />
      {why.data?.lines?.map((l) => (
        <p key={l}>
          <Prose text={l} />
        </p>
      ))}
    </div>
  )
}

function Ask() {
  const range = route.value.params.why
  return (
    <form
      class="ask"
      onSubmit={(e) => {
        e.preventDefault()
        const typed = new FormData(e.currentTarget).get('range')
        change({ why: String(typed).replace(/\D/g, '') })
      }}
    >
      <label>
        Explain the placement of range <input name="range" inputMode="numeric" size={6} defaultValue={range} autocomplete="off" />
      </label>{' '}
      <button type="submit">Explain</button>
      {range && <Why range={range} />}
    </form>
  )
}

function End({ job, close, done }: { job: Job | undefined; close: () => void; done: () => void }) {
  if (!job) return null
  return (
    <Change
      title={`Cancel job ${job.id}`}
      verb="Cancel job"
      fields={job.id}
      close={close}
      done={done}
      look={async () => ({
        lines: [`Job ${job.id} will be canceled: ${jobText(job)}. Completed steps are not rolled back.`],
        run: async () => {
          await admin('job/end', { id: job.id })
          return `Job ${job.id} was canceled.`
        },
      })}
    />
  )
}

function Pause({ on, close, done }: { on: boolean; close: () => void; done: () => void }) {
  const current = usePoll('balance', (s) => admin<OverviewResponse>('overview', {}, s))
  const chosen = (route.value.params.names ?? '').split(',').filter(Boolean)
  if (!current.data) return <Missing of={current} />
  const now = (current.data.paused ?? []).map((p) => p.scheduler)
  const offered = Object.keys(schedulers).filter((s) => now.includes(s) !== on)
  const set = (preview: boolean) => admin<BalanceSetResponse>('balance/set', { [on ? 'pause' : 'resume']: chosen, preview })
  const run = async () => {
    const { paused = [], effects } = await set(false)
    const state = paused.length ? `${paused.join(', ')} ${paused.length === 1 ? 'is' : 'are'} paused` : 'no schedulers are paused'
    return [`Done: ${state}.`, ...(effects?.warnings ?? []).map(sentence)].join(' ')
  }
  const look = (): Promise<Proposal> | undefined =>
    chosen.length === 0 ? undefined : set(true).then(({ effects }) => ({ lines: effects?.lines ?? [], run }))
  if (offered.length === 0) return <p>{on ? 'All schedulers are already paused.' : 'No schedulers are paused.'}</p>
  return (
    <Change
      title={on ? 'Pause schedulers' : 'Resume schedulers'}
      verb={on ? 'Pause' : 'Resume'}
      fields={chosen.join()}
      look={look}
      close={close}
      done={done}
    >
      <fieldset class="choices">
        <legend class="unseen">Schedulers</legend>
        {offered.map((name) => (
          <label key={name}>
            <input
              type="checkbox"
              checked={chosen.includes(name)}
              onChange={(e) => {
                const next = e.currentTarget.checked ? [...chosen, name] : chosen.filter((c) => c !== name)
                change({ names: next.join(',') }, true)
              }}
            />{' '}
            <b>{name}</b> <span class="soft">{schedulers[name]}</span>
          </label>
        ))}
      </fieldset>
    </Change>
  )
}

function Settings() {
  const settings = usePoll('settings', (s) => admin<SettingsResponse>('settings', {}, s))
  const rows = (settings.data?.settings ?? []).map((s) => ({
    name: s.name,
    value: new TextDecoder().decode(fromBase64(s.value)),
  }))
  return (
    <div class="panel">
      <Missing of={settings} />
      {settings.data && (
        <Table
          name="Settings"
          rows={rows}
          id={(s) => s.name}
          empty="All settings have their defaults."
          columns={[
            { head: 'Setting', cell: (s) => s.name },
            { head: 'Value', cell: (s) => <code>{s.value}</code>, kind: 'wide' },
          ]}
        />
      )}
      <p class="soft">
        <code>pontoon balance settings</code> describes all settings and validates changes
        {isReadOnly() ? '.' : '; the console can only pause and resume schedulers.'}
      </p>
    </div>
  )
}
