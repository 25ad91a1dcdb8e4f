// The timeline of leaders and members, and the log of recent events.

const maxTimelineElections = 8, maxLogLines = 8

// The slider is created once and reused on every redraw, so that a redraw does not interrupt a drag.
const slider = keyed(withProps(el('input', 'then'), { type: 'range', min: -3600, max: 0, step: 5, value: 0, ariaLabel: 'Show a moment of the last hour' }), 'slider')

const eventTime = e => Date.parse(e.time)
const byTime = (a, b) => eventTime(a) - eventTime(b)

// leaderPeriods returns who led an election between two times, as a list of { pid, from, to }. pid is null while the
// election had no leader, and undefined where that is unknown.
function leaderPeriods(election, from, to) {
  const events = state.history.events.filter(e => e.type === 'leader' && e.name === election.name)
  const earlier = events.findLast(e => eventTime(e) <= from), inside = events.filter(e => eventTime(e) > from && eventTime(e) <= to)
  const knownFrom = Math.max(from, state.history.from)
  const periods = knownFrom > from ? [{ pid: undefined, from, to: knownFrom }] : []
  let pid = (earlier ? earlier.pid : inside.length ? inside[0].before : election.pid ?? election.lost) ?? null
  const beginsInside = !earlier && inside[0]?.term === 1
  let start = beginsInside ? eventTime(inside[0]) : knownFrom
  for (const e of inside) {
    if (eventTime(e) > start) periods.push({ pid, from: start, to: eventTime(e) })
    pid = e.pid ?? null
    start = Math.max(start, eventTime(e))
  }
  // There is no event yet for a lease that has just expired, and there are none while the data is stale.
  const current = state.current.elections.find(e => e.name === election.name)
  const knownTo = Math.max(start, Math.min(staleSince() ?? to, to))
  const end = pid && current && !current.pid && current.ended ? Math.max(start, Math.min(Date.parse(current.ended), knownTo)) : knownTo
  periods.push({ pid, from: start, to: end })
  if (end < knownTo) periods.push({ pid: null, from: end, to: knownTo })
  if (!needsLeader(election) && periods.at(-1).pid === null) periods.pop() // it is idle, which is no gap
  if (knownTo < to) periods.push({ pid: undefined, from: knownTo, to })
  return periods.filter(p => p.pid !== null || events.length || election.term)
}

// timeAxis returns the period that the timeline covers: an hour, or less if the history is shorter. Its method place
// positions an element at a time, or between two times.
function timeAxis() {
  const to = state.pastTime ? state.timelineEnd : serverNow()
  const length = Math.min(hour, Math.max(5 * minute, Math.ceil((to - state.history.from) / minute) * minute))
  const from = to - length, percent = t => (t - from) / length * 100
  const place = (e, start, end) => {
    e.style.left = percent(start) + '%'
    if (end) e.style.width = `calc(${percent(end) - percent(start)}% - 2px)`
    return e
  }
  return { from, to, length, place }
}

function leaderTrack(election, axis) {
  return leaderPeriods(election, axis.from, axis.to).map(({ pid, from, to }) =>
    axis.place(pid ? ofMember(el('i', '', el('span', 'fit', pid)), pid) : el('i', pid === null ? 'gap' : 'unknown'), from, to))
}

// memberTrack marks joins, departures and lease lapses. Where marks would overlap it draws one, and prefers a failure.
function memberTrack({ from, to, length, place }) {
  const symbols = { join: '+', leave: '−', fail: '×' }, positions = innerWidth < 760 ? 20 : 80, marks = new Map()
  for (const e of state.history.events.filter(e => symbols[e.type] && eventTime(e) > from && eventTime(e) <= to)) {
    const position = Math.round((eventTime(e) - from) / length * positions)
    if (marks.get(position)?.type !== 'fail') marks.set(position, e)
  }
  const lapses = state.history.events.filter(e => e.type === 'lapse' && Date.parse(e.until) > from && eventTime(e) < to)
  return [
    ...lapses.map(e => place(el('i', 'lapse'), Math.max(from, eventTime(e)), Math.min(to, Date.parse(e.until)))),
    ...[...marks.values()].map(e => place(el('i', e.type === 'fail' ? 'mark fail' : 'mark', symbols[e.type]), eventTime(e))),
  ]
}

function axisLabels({ from, to, length, place }) {
  const step = [1, 2, 5, 15].find(minutes => length / minutes <= 5 * minute) * minute
  const first = Math.ceil((from + length / 40) / step) * step
  const ticks = [0, 1, 2, 3, 4].map(n => first + n * step).filter(t => t < to - length / (state.pastTime ? 8 : 15))
  return el('div', 'hours', ...ticks.map(t => place(el('span', '', formatTime(t)), t)), place(el('span', '', state.pastTime ? formatTime(to) : 'now'), to))
}

function renderTimeline() {
  const axis = timeAxis(), cells = []
  const addRow = (key, label, content) => cells.push(keyed(el('span', '', label), 'name ' + key), keyed(ariaHidden(content), 'track ' + key))

  const changed = new Set(state.history.events.filter(e => e.type === 'leader').map(e => e.name))
  const wasLed = e => Date.parse(e.ended) > Math.max(axis.from, state.history.from) && changed.has(e.name)
  const elections = serviceElections(state.current).filter(e => needsLeader(e) || wasLed(e))
    .sort((a, b) => needsLeader(b) - needsLeader(a) || changed.has(b.name) - changed.has(a.name))
  const shown = state.expanded.has('tracks') ? elections : elections.slice(0, maxTimelineElections)
  for (const e of shown) addRow('of ' + e.name, withProps(el('span', '', e.name), { title: e.name }), el('div', 'track', ...leaderTrack(e, axis)))
  addRow('members', 'members', el('div', 'track', ...memberTrack(axis)))
  addRow('axis', shown.length < elections.length ? listButton('tracks', `${elections.length - shown.length} more`) : '', axisLabels(axis))

  const rows = cells.length / 2
  cells.forEach((e, i) => { e.style.gridArea = `${1 + Math.floor(i / 2)} / ${1 + i % 2}` })
  slider.style.gridArea = `1 / 2 / ${rows} / 3`
  $('timeline').style.setProperty('--high', (rows - 1) * 29 + 'px')
  patchChildren($('timeline'), [...cells, slider])
  // The step must divide a minute. Otherwise the slider cannot reach 0, which is the live view.
  if (!state.pastTime) withProps(slider, { min: -axis.length / 1000, step: Math.ceil(axis.length / (12 * minute)) })
  $('reach').textContent = axis.length < hour ? `Last ${axis.length / minute} minutes` : 'Last hour'

  const at = state.pastTime ?? axis.to
  const leaders = shown.map(e => {
    const period = leaderPeriods(e, axis.from, axis.to).findLast(p => p.from <= at), pid = period?.to < at ? null : period?.pid
    return pid === undefined ? '' : `, ${e.name}: ${pid ?? 'no leader'}`
  })
  const position = state.pastTime ? `at ${formatTime(at, true)}${leaders.join('')}` : 'now'
  if (slider.ariaValueText !== position) slider.ariaValueText = position
  const incomplete = !state.history.recorded && state.history.from > axis.from && !neverJoined(state.current)
  $('hint').textContent = (state.pastTime ? position : 'drag the marker to go back in time') +
    (incomplete ? `. The fabric has no recorder, so the history begins at ${formatTime(state.history.from, true)}.` : '')
}

// collapseBursts replaces more than three members that joined, left or failed in quick succession by one event.
function collapseBursts(events) {
  const verbs = { join: 'joined', leave: 'left', fail: 'failed' }, bursts = [], latest = {}
  for (const e of events) {
    const burst = latest[e.type]
    if (verbs[e.type] && burst && eventTime(e) - eventTime(burst.at(-1)) <= 1000) burst.push(e)
    else bursts.push(latest[e.type] = [e])
  }
  const summary = burst => `${burst.length} members ${verbs[burst[0].type]}: ${burst.slice(0, 3).map(e => e.pid).join(', ')} and ${burst.length - 3} more`
  return bursts.flatMap(burst => burst.length <= 3 ? burst : [{ ...burst[0], text: summary(burst) }]).sort(byTime)
}

// renderLog lists the newest events. While a past moment is shown, the list begins two events after that moment.
function renderLog() {
  const from = (state.pastTime ? state.timelineEnd : serverNow()) - hour
  const events = collapseBursts(state.history.events.filter(e => e.type !== 'balanced' && eventTime(e) > from)).reverse()
  const start = state.pastTime ? Math.max(0, events.findIndex(e => eventTime(e) <= state.pastTime) - 2) : 0
  const expanded = state.expanded.has('events')
  const items = events.slice(start, expanded ? Infinity : start + maxLogLines).map(e => keyed(
    el('li', state.pastTime && eventTime(e) > state.pastTime ? 'later' : '', el('time', '', formatTime(e.time, true)), el('span', '', e.text)),
    [e.time, e.type, e.pid, e.name].join(' ')))
  const older = events.length - start - maxLogLines
  const toggle = () => listButton('events', expanded ? 'Show fewer events' : `Show ${plural(older, 'earlier event')}`)
  const note = older > 0 ? toggle() : items.length ? '' : 'no events'
  if (note) items.push(keyed(el('li', '', el('span', ''), el('span', 'soft', note)), 'note'))
  patchChildren($('log'), items)
}
