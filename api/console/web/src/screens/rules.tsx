// The placement rules, and how far the cluster follows them.

import { admin } from '../api'
import { fromText } from '../bytes'
import { usePoll } from '../data'
import { ruleTone, weakestFirst } from '../health'
import { AsOf, Key, Link, Missing, Prose, Table } from '../parts'
import { count, plural, size } from '../text'
import type { FaultTolerance, PlanReply } from '../types'

const listed = (labels: string[] | undefined) => labels?.join(', ') || <span class="soft">none</span>
const keys = (prefix: string | undefined, rest: string) => (prefix ? <Key of={fromText(prefix)} /> : rest)

/** The Rules page lists the rest. */
const rulesShown = 6

export function ToleranceByRule({ of }: { of: FaultTolerance | undefined }) {
  const rules = of?.rules ?? []
  if (rules.length < 2) return null
  return (
    <section class="card" aria-label="Fault tolerance by rule">
      <h2>Fault tolerance by rule</h2>
      <Table
        name="Fault tolerance by rule"
        rows={weakestFirst(rules).slice(0, rulesShown)}
        id={(r) => r.prefix ?? ''}
        columns={[
          { head: 'Prefix', cell: (r) => keys(r.prefix, 'other keys') },
          { head: 'Replicas', cell: (r) => count(r.replicas), kind: 'num' },
          { head: 'Tolerates', cell: (r) => r.tolerance?.text },
        ]}
      />
      {rules.length > rulesShown && <Link to="rules">{plural(rules.length - rulesShown, 'more rule')}</Link>}
    </section>
  )
}

export function Rules() {
  const plan = usePoll('rules', (s) => admin<PlanReply>('plan', { rules: {} }, s), 5000)
  const report = plan.data?.rules
  return (
    <>
      <h1>Placement rules</h1>
      <AsOf of={plan}>{report && <span>{plural(report.rules?.length ?? 0, 'rule')}; the longest prefix wins</span>}</AsOf>
      <Missing of={plan} />
      {plan.data && !report && <p>The placement leader runs a release without placement rules.</p>}
      {report && (
        <Table
          name="Rules"
          rows={report.rules ?? []}
          id={(r) => r.prefix ?? ''}
          empty="There are no rules: all ranges have the cluster's replication factor, and may use any node."
          tone={(r) => !!r.unmet && 'bad'}
          columns={[
            { head: 'Prefix', cell: (r) => keys(r.prefix, 'all keys') },
            { head: 'State', cell: (r) => <span class={`pill ${ruleTone(r)}`}>{r.state}</span> },
            { head: 'Replicas', cell: (r) => r.replicas ?? `${count(r.voters)} (default)`, kind: 'num' },
            { head: 'Tolerates', cell: (r) => r.tolerance?.text ?? 'unknown' },
            { head: 'Required labels', cell: (r) => listed(r.require) },
            { head: 'Forbidden labels', cell: (r) => listed(r.forbid) },
            { head: 'Leaders prefer', cell: (r) => listed(r.leaders) },
            { head: 'Eligible nodes', cell: (r) => count(r.nodes?.length), kind: 'num' },
            { head: 'Ranges', cell: (r) => count(r.ranges), kind: 'num' },
            { head: 'Size', cell: (r) => size(r.bytes), kind: 'num' },
          ]}
          detail={(r) => r.unmet && <Prose text={r.unmet} />}
        />
      )}
      <p class="soft pages">
        <span>
          Change rules with <code>pontoon rule set</code> and <code>pontoon rule remove</code>.
        </span>
      </p>
    </>
  )
}
