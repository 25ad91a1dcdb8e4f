// Rendering, user input and the connection to the server.

let pendingFrame = 0, renderedAt = 0

function render() {
  pendingFrame = 0
  renderedAt = Date.now()
  if (!state.current) {
    renderWithoutData()
    return
  }
  const f = shownFabric(), timelineTop = $('timeline').getBoundingClientRect().top
  if (!state.pastTime && !f.members.some(m => m.pid === state.selected)) state.selected = null
  assignColors(state.current)
  renderProblems()
  if (f) renderFabric(f)
  else hideFabric()
  $('past').hidden = searchWords().length > 0 && !state.pastTime // so that the matches are next to the search field
  renderTimeline()
  renderLog()
  renderSearch(f)
  hideClippedLabels()
  if (dragging || state.pastTime && document.activeElement === slider) keepTimelineAt(timelineTop)
  else if (!state.pastTime || searchWords().length) removeAddedSpace()
}

function renderFabric(f) {
  renderTotals(f)
  renderLeadersAndGroups(f)
  renderTable('jobs', jobRows(f))
  renderTable('streams', consumerRows(f))
  renderLocks(f)
  renderValues(f)
  renderTable('rows', memberRows(f))
}

// hideFabric removes all that describes one moment.
function hideFabric() {
  $('work').hidden = true
  for (const id of ['sums', 'leaders', 'groups']) patchChildren($(id), [])
  for (const id of ['jobs', 'streams', 'locks', 'sets', 'rows']) renderTable(id, [])
}

// renderWithoutData says why the first snapshot has not arrived.
function renderWithoutData() {
  let headline = '', freshness = 'connecting'
  if (state.disconnectedAt) [headline, freshness] = ['The dashboard’s server does not respond', 'retrying']
  else if (state.outage?.problem) [headline, freshness] = [state.outage.problem.text, 'retrying']
  else if (state.outage) [headline, freshness] = [`${outageTexts(null)[0]} for ${formatDuration(serverNow() - staleSince())}`, 'NATS is unreachable']
  $('headline').textContent = headline
  $('beat').textContent = freshness
}

const scheduleRender = () => { pendingFrame ||= requestAnimationFrame(render) }

// scheduleUpdate renders what the server has sent, and then pauses for twice as long as that took.
// An expanded list of thousands of busy jobs would otherwise leave no time for the user's input.
let updating = false, updateDue = false
async function scheduleUpdate() {
  updateDue = true
  if (updating) return
  updating = true
  while (updateDue) {
    scheduleRender()
    await new Promise(requestAnimationFrame) // runs after render, in the same frame
    updateDue = false
    await sleep(0) // until the browser has laid out the page
    await sleep(Math.min(2 * (Date.now() - renderedAt), maxUpdatePause))
  }
  updating = false
}

const maxUpdatePause = 2e3
const sleep = ms => new Promise(resolve => setTimeout(resolve, ms))

function toggleSelection(pid) {
  state.selected = state.selected === pid ? null : pid
  scheduleRender()
}

slider.addEventListener('input', () => rewindTo(Number(slider.value)))
slider.addEventListener('pointerdown', () => {
  dragging = true
  slider.focus({ preventScroll: true, focusVisible: false }) // not every browser focuses a slider that is clicked
})
for (const type of ['pointerup', 'pointercancel']) addEventListener(type, () => { dragging = false })
$('find').addEventListener('input', scheduleRender)
addEventListener('resize', scheduleRender)

document.addEventListener('click', event => {
  const button = event.target.closest('button, .cells li')
  if (!button) return
  if (button.dataset.pid) toggleSelection(button.dataset.pid)
  if (button.dataset.list) toggleList(button.dataset.list)
  if (button.classList.contains('now')) {
    rewindTo(0)
    slider.focus()
  }
  scheduleRender()
})

document.addEventListener('keydown', event => {
  const clearsSearch = event.target === $('find') && $('find').value
  if (event.key !== 'Escape' || clearsSearch) return
  if (state.selected) toggleSelection(state.selected)
  else rewindTo(0)
})

// patchByName applies changes to a list that is in the order of its names.
function patchByName(items, changed, removed = []) {
  const byName = new Map([...items, ...changed].map(item => [item.name, item]))
  for (const name of removed) byName.delete(name)
  return [...byName.keys()].sort().map(name => byName.get(name))
}

// eventHandlers apply the server-sent events to the state, by their name.
const eventHandlers = {
  fabric(f) {
    state.current = f
    state.outage = null
  },
  change(diff) {
    const members = new Map(state.current.members.map(m => [m.pid, m]))
    for (const pid of diff.without) members.delete(pid)
    for (const m of diff.fabric.members) members.set(m.pid, m)
    state.current = { ...diff.fabric, members: diff.order ? diff.order.map(pid => members.get(pid)) : [...members.values()] }
    state.outage = null
  },
  patch(patch) {
    const jobs = patchByName(state.current.jobs, patch.fabric.jobs, patch.removed_jobs)
    const elections = patchByName(state.current.elections, patch.fabric.elections, patch.removed_elections)
    eventHandlers.change({ ...patch, fabric: { ...patch.fabric, jobs, elections } })
  },
  past(history) { state.history = { ...history, from: Date.parse(history.from) } },
  happened(events) {
    const from = serverNow() - 2 * hour
    state.history.events = [...state.history.events, ...events].filter(e => eventTime(e) > from).sort(byTime).slice(-5000)
  },
  away(outage) { state.outage = outage },
  beat(heartbeat) { state.clockOffset = Date.parse(heartbeat.time) - Date.now() },
}

const reconnectDelay = 2e3, heartbeatTimeout = 15e3
let eventSource = null, reconnectTimer = 0, lastEventAt = 0

// connect opens the event stream. A hidden tab has none, because browsers allow only six connections to one server.
function connect() {
  clearTimeout(reconnectTimer)
  if (document.hidden || eventSource) return
  lastEventAt = Date.now()
  eventSource = new EventSource('events?patches')
  eventSource.onerror = handleDisconnect
  for (const [name, handle] of Object.entries(eventHandlers)) {
    eventSource.addEventListener(name, event => {
      lastEventAt = Date.now()
      state.disconnectedAt = null
      handle(JSON.parse(event.data))
      scheduleUpdate()
    })
  }
}

function disconnect() {
  eventSource?.close()
  eventSource = null
}

function handleDisconnect() {
  state.disconnectedAt ??= lastEventAt
  disconnect()
  reconnectTimer = setTimeout(connect, reconnectDelay)
  scheduleRender()
}

document.addEventListener('visibilitychange', () => {
  if (!document.hidden) return connect()
  disconnect()
  if (state.current) renderProblems() // a hidden tab gets no animation frame
})

// Every second, detect a dead connection and advance the clock. A full redraw to update the ages is needed less often.
setInterval(() => {
  if (eventSource && Date.now() - lastEventAt > heartbeatTimeout) handleDisconnect()
  if (document.hidden) return
  const f = state.current
  if (f && Date.now() - renderedAt < (staleSince() || f.problems.length ? 2e3 : 10e3)) renderProblems()
  else scheduleRender()
}, 1000)

connect()
