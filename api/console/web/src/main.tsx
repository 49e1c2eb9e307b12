import { render } from 'preact'
import { useEffect, useId, useRef, useState } from 'preact/hooks'
import { Home } from './access'
import { type CallError, identity, loadSession, login, loginWanted, logout, user, userChanges, watchIdle } from './api'
import { Notice } from './change'
import { hasKeysOnly, isReadOnly, isViewer, mayHaveKeys, nodeName, overview, useOverview } from './data'
import { Exact, Link } from './parts'
import { go, href, type Params, rootScreens, route, type Screen, screens, watchAddress } from './route'
import { Activity } from './screens/activity'
import { Heat } from './screens/heat'
import { Keys } from './screens/keys'
import { Nodes } from './screens/nodes'
import { Overview } from './screens/overview'
import { Plan } from './screens/plan'
import { Ranges } from './screens/ranges'
import { Rules } from './screens/rules'
import { Tenants } from './screens/tenants'
import { plural } from './text'

const shown: Record<Screen, () => preact.JSX.Element> = {
  overview: Overview,
  heat: Heat,
  ranges: Ranges,
  nodes: Nodes,
  plan: Plan,
  rules: Rules,
  tenants: Tenants,
  keys: Keys,
  activity: Activity,
}

const title = (s: string) => s.charAt(0).toUpperCase() + s.slice(1)

function isOffered(screen: Screen): boolean {
  if (hasKeysOnly()) return screen === 'keys'
  if (screen === 'keys') return mayHaveKeys()
  return !isViewer() || !rootScreens.includes(screen)
}

/** A change of the user replaces the whole console, so that no component keeps anything of the previous one. */
function App() {
  return <Console key={userChanges.value} />
}

function Console() {
  const { screen, home } = route.value
  // A dead node is to be seen within seconds on the screen that is for that.
  useOverview(screen === 'overview' || screen === 'nodes' ? 2000 : 5000)
  const problems = overview.value.data?.problems?.length ?? 0
  useEffect(() => {
    document.title = `${problems > 0 ? `(${problems}) ` : ''}${title(screen)} – Pontoon`
  }, [screen, problems])
  const Shown = home && hasKeysOnly() ? Home : shown[screen]
  const offered = screens.filter(isOffered)
  return (
    <>
      <header>
        <button type="button" class="skip" onClick={() => document.querySelector<HTMLElement>('main')?.focus()}>
          Skip to content
        </button>
        <span class="brand">Pontoon</span>
        <nav aria-label="Main">
          {offered.map((s) => (
            <a key={s} href={href(s)} aria-current={s === screen ? 'page' : undefined}>
              {title(s)}
            </a>
          ))}
        </nav>
        {problems > 0 && screen !== 'overview' && (
          <Link to="overview" class="badge">
            <span aria-hidden="true">✖</span> {plural(problems, 'problem')}
          </Link>
        )}
        <Search />
        <User />
      </header>
      <main id="main" tabIndex={-1}>
        {loginWanted.value === undefined && <Notice />}
        {loginWanted.value === undefined ? <Shown /> : <Login why={loginWanted.value} />}
      </main>
    </>
  )
}

function User() {
  if (loginWanted.value !== undefined) return null
  if (user.value) {
    return (
      <span class="user">
        {user.value.name}
        {isReadOnly() && ', read-only'}{' '}
        <button type="button" class="link" onClick={() => logout()}>
          log out
        </button>
      </span>
    )
  }
  const text = [identity.value?.name, isReadOnly() && 'read-only'].filter(Boolean).join(', ')
  return text ? <span class="user">{text}</span> : null
}

function Login({ why }: { why: string }) {
  const [error, setError] = useState('')
  const [busy, setBusy] = useState(false)
  const first = useRef<HTMLInputElement>(null)
  useEffect(() => first.current?.focus(), [])
  return (
    <form
      class="login panel"
      onSubmit={async (e) => {
        e.preventDefault()
        const data = new FormData(e.currentTarget)
        setBusy(true)
        try {
          await login(String(data.get('name')), String(data.get('password')))
        } catch (e) {
          setError((e as CallError).message)
          setBusy(false)
        }
      }}
    >
      <h1>Log in</h1>
      <p class="soft">{why || 'This cluster requires authentication.'}</p>
      <label>
        User <input ref={first} name="name" autocomplete="username" required spellcheck={false} />
      </label>
      <label>
        Password <input name="password" type="password" autocomplete="current-password" required />
      </label>
      {error && (
        <p class="error" role="alert">
          {error}
        </p>
      )}
      <button type="submit" class="main" disabled={busy}>
        Log in
      </button>
    </form>
  )
}

interface Place {
  text: string
  to: Screen
  params: Params
}

/** Where a text may lead: a key, ranges, a node, tenants. */
function places(key: string): Place[] {
  if (!key) return []
  const text = key.trim() // spaces count only in keys
  const out: Place[] = []
  for (const n of overview.value.data?.nodes ?? []) {
    const id = n.standing.node.id
    if (text && nodeName(id).toLowerCase().startsWith(text.toLowerCase()))
      out.push({ text: `node ${nodeName(id)}`, to: 'nodes', params: { node: id } })
  }
  if (/^\d+$/.test(text)) out.push({ text: `range ${text}`, to: 'ranges', params: { search: text, range: text } })
  const keys: Place[] = [
    { text: `keys with prefix ${key}`, to: 'keys', params: { prefix: key } },
    { text: `key ${key}`, to: 'keys', params: { prefix: key.slice(0, key.lastIndexOf('/') + 1), key } },
  ]
  if (hasKeysOnly()) return keys
  if (isViewer()) return [...out.slice(0, 5), ...(mayHaveKeys() ? keys : [])] // a viewer cannot search ranges by key
  const tenants: Place = { text: `tenants matching ${text}`, to: 'tenants', params: { search: text } }
  const ranges: Place = { text: `ranges matching ${key}`, to: 'ranges', params: { search: key } }
  return [...out.slice(0, 5), ...(text.includes('/') ? [...keys, ranges] : [ranges, ...keys]), tenants]
}

function Search() {
  const [text, setText] = useState('')
  const [at, setAt] = useState(0)
  const [open, setOpen] = useState(false)
  const field = useRef<HTMLInputElement>(null)
  const list = useId()
  useEffect(() => {
    const focus = (e: KeyboardEvent) => {
      if (e.key !== '/' || e.ctrlKey || e.metaKey || e.altKey || (e.target as HTMLElement).closest('input, textarea, select'))
        return
      e.preventDefault()
      field.current?.focus()
    }
    addEventListener('keydown', focus)
    return () => removeEventListener('keydown', focus)
  }, [])
  const found = places(text)
  const choose = (p: Place | undefined) => {
    if (!p) return
    go(p.to, p.params)
    setText('')
    setOpen(false)
    document.querySelector<HTMLElement>('main')?.focus()
  }
  const onKeyDown = (e: KeyboardEvent) => {
    const step = e.key === 'ArrowDown' ? 1 : e.key === 'ArrowUp' ? -1 : 0
    if (step !== 0 && found.length > 0) {
      e.preventDefault()
      setAt((at + step + found.length) % found.length)
    } else if (e.key === 'Enter') choose(found[at])
    else if (e.key === 'Escape') {
      setText('')
      field.current?.blur()
    }
  }
  const shows = open && found.length > 0
  return (
    <div class="search">
      <input
        ref={field}
        role="combobox"
        aria-label="Search for a key, range, node or tenant"
        aria-expanded={shows}
        aria-controls={list}
        aria-activedescendant={shows ? `${list}-${at}` : undefined}
        aria-autocomplete="list"
        placeholder="Search ( / )"
        autocomplete="off"
        spellcheck={false}
        value={text}
        onInput={(e) => {
          setText(e.currentTarget.value)
          setAt(0)
          setOpen(true)
        }}
        onFocus={() => setOpen(true)}
        onBlur={() => setOpen(false)}
        onKeyDown={onKeyDown}
      />
      <div id={list} role="listbox" aria-label="Search results" hidden={!shows}>
        {found.map((p, i) => (
          // biome-ignore lint/a11y/useFocusableInteractive: the focus stays in the field
          // biome-ignore lint/a11y/useKeyWithClickEvents: the field has the keys
          <div
            key={p.text}
            id={`${list}-${i}`}
            role="option"
            aria-selected={i === at}
            onPointerDown={(e) => e.preventDefault()}
            onClick={() => choose(p)}
          >
            <Exact text={p.text} />
          </div>
        ))}
      </div>
    </div>
  )
}

watchAddress()
watchIdle()
// The pages know what they may offer before they are drawn. If that fails, their own requests show why.
loadSession()
  .catch(() => {})
  .then(() => render(<App />, document.getElementById('console') as HTMLElement))
