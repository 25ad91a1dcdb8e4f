// The state of the dashboard, and the formatting of times, numbers and member names.

const minute = 60e3, hour = 3600e3

// maxListed is how many members a table or a legend shows by default.
const maxListed = 40

// What the page has to fetch is a part: { loading: true }, { value }, or { reason } if it is not available. A part is
// replaced as a whole, so that the page never shows one moment's data for another.
const loading = { loading: true }

const state = {
  current: null, // the latest Fabric
  outage: null, // { since, reason, pid, problem } while the dashboard's server cannot reach NATS
  disconnectedAt: null, // when the browser lost its connection to that server
  clockOffset: 0, // the server's clock minus the browser's
  allLocks: null, // a part with every lock, while the user searches or has expanded the locks; see refreshAllLocks
  history: { from: 0, recorded: true, events: [] },

  pastTime: null, // the past moment that is shown; null for the live view
  past: null, // a part with the Fabric at that moment; see showPast
  timelineEnd: 0, // the end of the timeline, which is frozen while a past moment is shown

  selected: null, // the PID of the highlighted member
  expanded: new Set(), // the lists that the user has expanded; see shortList
  colors: new Map(), // from PID to palette index; see assignColors
}

const serverNow = () => Date.now() + state.clockOffset

// shownFabric returns the Fabric of the shown moment, or nothing if that is not known.
const shownFabric = () => state.pastTime ? state.past.value : state.current

// staleSince returns the time since which no updates have arrived, or null while the dashboard is live.
function staleSince() {
  if (state.disconnectedAt) return state.disconnectedAt + state.clockOffset
  return state.outage ? Date.parse(state.outage.since) : null
}

// isUnread reports whether a part of f is empty only because it could not be read.
const isUnread = (f, part) => Boolean(f.unread?.some(u => u.part === part))

// serviceElections returns the elections other than those of jobs and slots.
const serviceElections = f => f.elections.filter(e => !e.job && !e.seat)

// needsLeader is false for an election that is no service and whose last leader resigned, as after a one-off command.
const needsLeader = e => Boolean(e.pid || e.service || e.lost || e.foreign)

const formatList = items => new Intl.ListFormat('en-GB').format(items)
const formatNumber = n => n.toLocaleString('en')
const plural = (n, one, many = one + 's') => `${formatNumber(n)} ${n === 1 ? one : many}`

function formatTime(t, withSeconds) {
  const d = new Date(t), parts = [d.getHours(), d.getMinutes(), ...(withSeconds ? [d.getSeconds()] : [])]
  return parts.map(n => String(n).padStart(2, '0')).join(':')
}

function formatDuration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000))
  if (seconds < 60) return `${seconds}\u00a0s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)}\u00a0min`
  if (seconds < 172800) return `${Math.floor(seconds / 3600)}\u00a0h`
  return plural(Math.floor(seconds / 86400), 'day')
}

// shownTime returns the time of the shown moment. It stands still while no updates arrive.
const shownTime = () => state.pastTime ?? staleSince() ?? serverNow()

// formatAge returns how long before the shown moment t was.
const formatAge = t => t ? formatDuration(shownTime() - Date.parse(t)) : ''

// parseRanges turns the indices "0-3,7" into [{ first: 0, count: 4 }, { first: 7, count: 1 }].
const parseRanges = text => text.split(',').filter(Boolean).map(range => {
  const [first, last = first] = range.split('-').map(Number)
  return { first, count: last - first + 1 }
})
const formatRanges = text => text.replaceAll('-', '–').replaceAll(',', ', ')

const paletteSize = 12

// preferredColor derives a palette index from a name, with the same FNV-1a hash as fabric-node top. A trailing number
// is added to the hash, so that web-1 to web-12 all differ.
function preferredColor(pid) {
  const [, stem, number] = /^(.*?)(\d{0,6})$/s.exec(pid)
  let hash = 0x811c9dc5
  for (const c of stem) hash = Math.imul(hash ^ c.charCodeAt(0), 0x01000193) >>> 0
  return (hash + Number(number)) % paletteSize
}

// assignColors resolves collisions among members that appear side by side: those of one group, and those of the whole
// fabric, if the palette is large enough for them. The older member keeps its preferred colour.
function assignColors(f) {
  const peerSets = [f.members, ...f.groups.map(g => g.members)].filter(set => set.length <= paletteSize)
  const colors = new Map()
  for (const { pid } of peerSets.flat().sort((a, b) => a.incarnation - b.incarnation)) {
    if (colors.has(pid)) continue
    const taken = new Set(peerSets.filter(set => set.some(m => m.pid === pid)).flat().map(m => colors.get(m.pid)))
    let color = preferredColor(pid)
    for (let tries = 0; tries < paletteSize && taken.has(color); tries++) color = (color + 1) % paletteSize
    colors.set(pid, color)
  }
  state.colors = colors
}

// ofMember gives an element the colour of a member, and highlights it while that member is selected.
function ofMember(e, pid) {
  e.dataset.pid = pid
  e.classList.add('h', 'h' + (state.colors.get(pid) ?? preferredColor(pid)))
  if (pid === state.selected) e.classList.add('on')
  return e
}

const memberLabel = pid => ofMember(el('span', 'pid', el('span', '', pid)), pid)

// memberButton returns a button that selects a member.
const memberButton = (pid, className, ...children) =>
  withProps(ofMember(el('button', className, ...children), pid), { type: 'button', ariaPressed: String(pid === state.selected) })

const linkButton = (id, text) => withProps(el('button', 'more', text), { id })
