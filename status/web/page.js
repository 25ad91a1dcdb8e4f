// The page shows the value that GET status.json returns: a Fabric of package status. GET events sends it,
// and then each change. All text on the page is in text nodes, because meta values, hosts and reasons come from
// other people. Only PIDs are checked names.

const $ = id => document.getElementById(id)
const hour = 3600e3, few = 40

const state = {
  now: null, // the newest Fabric
  away: null, // { since, reason, pid } while the page's server has lost NATS
  lost: null, // when the page lost its server; null if it has not
  past: { from: 0, recorded: true, events: [] },
  then: null, // the shown moment, if it is not now
  thenFabric: null, // what the fabric was like then
  unknown: false, // the fabric was not recorded at that moment
  end: 0, // the end of the shown hour while a past moment is shown
  skew: 0, // how far this clock is from the server's
}
const clock = () => Date.now() + state.skew

// escapeControls shows control characters as \uXXXX. U+202E, for one, would reverse the rest of its line.
const escapeControls = text => text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, c => '\\u' + c.charCodeAt(0).toString(16).padStart(4, '0'))

// el makes an element. Strings become text nodes, never markup.
const el = (tag, cls, ...kids) => {
  const e = document.createElement(tag)
  if (cls) e.className = cls
  e.append(...kids.filter(k => k !== '' && k != null).map(k => typeof k === 'string' ? escapeControls(k) : k))
  return e
}
const key = (e, k) => { e.dataset.key = k; return e }
const hidden = e => { e.ariaHidden = 'true'; return e }

// put gives an element these children. It keeps those that are the same, so that the focus, the selection and
// the scroll position stay.
const put = (e, kids) => {
  const wanted = new Set(kids.map(k => k.dataset?.key).filter(Boolean))
  const keyed = new Map([...e.children].filter(c => wanted.has(c.dataset.key)).map(c => [c.dataset.key, c]))
  let at = e.firstChild
  for (const kid of kids) {
    while (at?.dataset?.key && !wanted.has(at.dataset.key)) at = drop(at)
    const k = kid.dataset?.key
    const old = k ? keyed.get(k) : at?.dataset?.key ? null : at
    if (!old || old.nodeName !== kid.nodeName) { e.insertBefore(kid, at); continue }
    if (old === at) at = at.nextSibling
    else e.insertBefore(old, at)
    like(old, kid)
  }
  while (at) at = drop(at)
}
const drop = node => { const next = node.nextSibling; node.remove(); return next }
const like = (old, now) => {
  if (old.nodeType === Node.TEXT_NODE) { if (old.data !== now.data) old.data = now.data; return }
  if (old.style.cssText !== now.style.cssText) old.style.cssText = now.style.cssText
  for (const { name } of [...old.attributes]) if (name !== 'style' && !now.hasAttribute(name)) old.removeAttribute(name)
  for (const { name, value } of now.attributes) if (name !== 'style' && old.getAttribute(name) !== value) old.setAttribute(name, value)
  put(old, [...now.childNodes])
}

// The hue of a member follows from its name, as in fabric-node top. Names that differ in the number at their end get
// different hues, up to twelve of them.
const hue = pid => {
  const [, stem, number] = /^(.*?)(\d{0,6})$/s.exec(pid)
  let sum = 0x811c9dc5
  for (const c of stem) sum = Math.imul(sum ^ c.charCodeAt(0), 0x01000193) >>> 0
  return 'h h' + (sum + +number) % 12
}
let chosen = null
const mine = (e, pid) => { e.dataset.pid = pid; if (pid === chosen) e.classList.add('on'); return e }
const name = pid => mine(el('span', 'pid ' + hue(pid), el('span', '', pid)), pid)
const chooser = (pid, cls, ...kids) => {
  const b = mine(el('button', cls + ' ' + hue(pid), ...kids), pid)
  b.type = 'button'
  b.ariaPressed = String(pid === chosen)
  return b
}

const two = n => String(n).padStart(2, '0')
const time = (t, seconds) => { const d = new Date(t); return two(d.getHours()) + ':' + two(d.getMinutes()) + (seconds ? ':' + two(d.getSeconds()) : '') }
const span = ms => {
  const s = Math.max(0, Math.floor(ms / 1000)), n = (n, unit) => `${n} ${unit}${n === 1 ? '' : 's'}`
  return s < 60 ? n(s, 'second') : s < 3600 ? `${Math.floor(s / 60)} min` : s < 172800 ? `${Math.floor(s / 3600)} h` : n(Math.floor(s / 86400), 'day')
}
const since = t => t ? span((state.then ?? blind() ?? clock()) - Date.parse(t)) : ''
const plural = (n, word) => `${n.toLocaleString('en')} ${word}${n === 1 ? '' : 's'}`

// services are the elections that somebody should lead all the time.
const services = f => f.elections.filter(e => !e.job && !e.seat)
// blind returns since when the page knows nothing new, or null.
const blind = () => state.lost ? state.lost + state.skew : state.away ? Date.parse(state.away.since) : null

// spans reads indices: "0-3,7" is [[0, 4], [7, 1]].
const spans = text => text === '' ? [] : text.split(',').map(s => { const [a, b = a] = s.split('-').map(Number); return [a, b - a + 1] })
const range = text => text.replaceAll('-', '–').replaceAll(',', ', ')

function cells(group, holders) {
  // If there are very many partitions, one cell stands for several.
  const each = Math.ceil(group.total / 1024) || 1, n = Math.ceil(group.total / each), columns = n <= 64 ? Math.min(32, Math.max(n, 8)) : n <= 256 ? 64 : 128
  const owner = Array(n).fill(null)
  for (const m of holders) for (const [first, count] of spans(m.indices)) for (let i = Math.floor(first / each); i < Math.ceil((first + count) / each); i++) owner[i] = m.pid
  const list = el('ul', n > 64 ? 'cells fine' : 'cells', ...owner.map(pid => pid ? mine(Object.assign(el('li', hue(pid)), { title: pid }), pid) : el('li', 'free')))
  list.role = 'img'
  const have = holders.filter(m => m.count)
  list.ariaLabel = `${group.total} ${group.partitions ? 'partitions' : 'indices'}: ` + have.slice(0, few).map(m => `${m.pid} ${m.count}`).join(', ') + (have.length > few ? ` and ${have.length - few} more members` : '')
  list.style.setProperty('--columns', columns)
  return list
}

// caption names the chosen member below a group, because its tile may be too narrow for that.
const caption = group => {
  const m = group.members.find(m => m.pid === chosen && m.count)
  return m ? el('b', '', `${m.pid} holds ${m.indices.length > 30 ? m.count : range(m.indices)}`) : el('span', '')
}

function parts(group) {
  const zones = group.per_zone ? [...new Set(group.members.map(m => m.zone ?? ''))].sort() : [null]
  const nobody = group.total - group.held
  const says = group.total === 0 ? 'nobody takes part' : nobody ? `${group.held} of ${group.total} partitions held` : `${group.total} partitions, each with one owner${group.per_zone ? ' in every zone' : ''}`
  const owners = group.members.filter(m => m.count > 0)
  return el('div', '', el('h2', '', group.name + ' ', el('small', '', says)),
    ...zones.flatMap(z => {
      const here = owners.filter(m => z === null || (m.zone ?? '') === z)
      return [...(z ? [el('p', 'soft', z)] : []), cells(group, here)]
    }),
    el('p', 'owners', ...owners.slice(0, few).map(m => key(chooser(m.pid, 'pid', el('span', '', m.pid), el('span', 'soft', String(m.count))), m.pid)),
      owners.length > few ? el('span', 'soft', `and ${owners.length - few} more`) : ''))
}

function indices(group) {
  const held = group.members.flatMap(m => spans(m.indices).map(([first, n]) => ({ pid: m.pid, first, n }))).sort((a, b) => a.first - b.first)
  const says = group.total === 0 ? 'no indices' : group.held < group.total ? `${group.held} of ${group.total} indices held` : group.total === 1 ? '1 index, held by one' : `${group.total.toLocaleString('en')} indices, each held by one`
  const title = el('h2', '', group.name + ' ', el('small', '', says))
  if (held.length > few) return el('div', '', title, cells(group, group.members), el('p', 'ends', caption(group))) // there is no room for names
  const bar = el('ol', 'bar')
  const free = (from, to) => {
    if (from >= to) return
    const li = el('li', 'free', el('span', 'unseen', to - from > 1 ? `${from} to ${to - 1}: nobody` : `${from}: nobody`))
    li.style.flex = to - from
    bar.append(li)
  }
  let next = 0
  for (const { pid, first, n } of held) {
    free(next, first)
    const part = chooser(pid, '', el('b', 'fit', pid), el('span', 'fit', n > 1 ? `${first}–${first + n - 1}` : `${first}`))
    part.title = part.ariaLabel = `${pid} holds ${part.lastChild.textContent}`
    const li = key(el('li', '', part), pid + ' ' + first)
    li.style.flex = n
    bar.append(li)
    next = Math.max(next, first + n)
  }
  free(next, group.total)
  return el('div', '', title, bar, hidden(el('p', 'ends', el('span', '', '0'), caption(group), el('span', '', String(Math.max(0, group.total - 1))))))
}

// runs returns who led an election during the hour, as a list of [pid or null, from, to].
function runs(election, from, to) {
  const all = state.past.events.filter(e => e.type === 'leader' && e.name === election.name).map(e => ({ ...e, at: Date.parse(e.time) }))
  const before = all.findLast(e => e.at <= from), inside = all.filter(e => e.at > from && e.at <= to)
  const begin = Math.max(from, state.past.from)
  let pid = (before ? before.pid : inside.length ? inside[0].before : election.pid ?? election.lost) ?? null
  const out = begin > from ? [[undefined, from, begin]] : []
  const first = !before && inside[0]?.term === 1 // nobody has led before
  let at = first ? Date.parse(inside[0].time) : begin
  for (const e of inside) {
    if (e.at > at) out.push([pid, at, e.at])
    pid = e.pid ?? null
    at = Math.max(at, e.at)
  }
  // No record tells of a lease that has just run out, or of the time in which this page hears nothing.
  const now = state.now.elections.find(e => e.name === election.name), end = Math.max(at, Math.min(blind() ?? to, to))
  const ended = pid && now && !now.pid && now.ended ? Math.max(at, Math.min(Date.parse(now.ended), end)) : end
  out.push([pid, at, ended])
  if (ended < end) out.push([null, ended, end])
  if (end < to) out.push([undefined, end, to])
  return out.filter(r => r[0] !== null || all.length || election.term)
}

const slider = Object.assign(document.createElement('input'), { className: 'then', type: 'range', min: -3600, max: 0, step: 5, value: 0, ariaLabel: 'Look at a moment of the last hour' })
key(slider, 'slider')
let open = false // show all elections

// reach returns how much of the past is shown: an hour, or less if less is known.
const reach = to => Math.min(hour, Math.max(5 * 60e3, Math.ceil((to - state.past.from) / 60e3) * 60e3))

function lanes(f) {
  const to = state.then ? state.end : clock(), width = reach(to), from = to - width
  const all = [], percent = t => (t - from) / width * 100
  const place = (e, a, b) => { e.style.left = percent(a) + '%'; if (b) e.style.width = `calc(${percent(b) - percent(a)}% - 2px)`; return e }
  const lane = (k, label, ...kids) => all.push(key(el('span', '', label), 'name ' + k), key(hidden(el('div', 'lane', ...kids)), 'lane ' + k))
  const told = new Set(state.past.events.filter(e => e.type === 'leader').map(e => e.name))
  const elections = services(f).toSorted((a, b) => told.has(b.name) - told.has(a.name))
  const shown = open ? elections : elections.slice(0, 8)
  for (const e of shown) {
    lane('of ' + e.name, e.name, ...runs(e, from, to).map(([pid, a, b]) =>
      pid ? place(mine(el('i', hue(pid), el('span', 'fit', pid)), pid), a, b) : place(el('i', pid === null ? 'gap' : 'unknown'), a, b)))
  }
  const sign = { join: ['+', ''], leave: ['−', ''], fail: ['×', ' fail'] }
  const marks = state.past.events.filter(e => sign[e.type] && Date.parse(e.time) > from && Date.parse(e.time) <= to)
  const places = new Map() // one mark in each place, the worst
  for (const e of marks) {
    const at = Math.round((Date.parse(e.time) - from) / width * (innerWidth < 760 ? 20 : 80))
    if (places.get(at)?.type !== 'fail') places.set(at, e)
  }
  const lapses = state.past.events.filter(e => e.type === 'lapse' && Date.parse(e.until) > from && Date.parse(e.time) < to)
  lane('members', 'members', ...lapses.map(e => place(el('i', 'lapse'), Math.max(from, Date.parse(e.time)), Math.min(to, Date.parse(e.until)))),
    ...[...places.values()].map(e => place(el('i', 'mark' + sign[e.type][1], sign[e.type][0]), Date.parse(e.time))))
  const each = [1, 2, 5, 15].find(m => width / m <= 5 * 60e3) * 60e3, first = Math.ceil((from + width / 40) / each) * each
  const ticks = [0, 1, 2, 3, 4].map(n => first + n * each).filter(t => t < to - width / (state.then ? 8 : 15))
  const hours = hidden(el('div', 'hours', ...ticks.map(t => place(el('span', '', time(t)), t)), place(el('span', '', state.then ? time(to) : 'now'), to)))
  const more = el('button', 'more', `${elections.length - 8} more`)
  more.id = 'elections'
  all.push(key(el('span', '', !open && elections.length > 8 ? more : ''), 'more'), key(hours, 'hours'))
  const rows = all.length >> 1
  all.forEach((e, i) => { e.style.gridArea = `${1 + (i >> 1)} / ${1 + i % 2}` })
  slider.style.gridArea = `1 / 2 / ${rows} / 3`
  $('lanes').style.setProperty('--high', (rows - 1) * 29 + 'px')
  put($('lanes'), [...all, slider]) // the slider is always the same element, so that a drag goes on
  if (!state.then) Object.assign(slider, { min: -width / 1000, step: Math.max(1, width / 720e3) })
  $('reach').textContent = width < hour ? `Last ${width / 60e3} minutes` : 'Last hour'
  const at = state.then ?? to
  const led = shown.map(e => `${e.name}: ${runs(e, from, to).findLast(r => r[1] <= at)?.[0] ?? 'nobody'}`).join(', ')
  const text = state.then ? `at ${time(at, true)}${led ? ', ' + led : ''}` : 'now'
  if (slider.ariaValueText !== text) slider.ariaValueText = text
  const unseen = state.past.recorded ? '' : ` This page has watched since ${time(state.past.from, true)}: nobody records the fabric.`
  $('hint').textContent = (state.then ? text : 'drag the line to look back') + (unseen && state.past.from > from ? '.' + unseen : '')
}

// together makes one line of members that joined, left or failed within a second of each other.
function together(events) {
  const lines = [], last = {}, verbs = { join: 'joined', leave: 'left', fail: 'failed' }
  for (const e of events) {
    const line = last[e.type], at = Date.parse(e.time)
    if (!verbs[e.type]) lines.push({ all: [e] })
    else if (line && at - line.at <= 1000) { line.all.push(e); line.at = at }
    else lines.push(last[e.type] = { all: [e], at })
  }
  return lines.flatMap(({ all }) => all.length <= 3 ? all : [{ ...all[0], text: `${all.length} members ${verbs[all[0].type]}: ${all.slice(0, 3).map(e => e.pid).join(', ')} and ${all.length - 3} more` }])
    .sort(byTime)
}
const byTime = (a, b) => Date.parse(a.time) - Date.parse(b.time)

function log() {
  const from = (state.then ? state.end : clock()) - hour
  const all = together(state.past.events.filter(e => e.type !== 'balanced' && Date.parse(e.time) > from)).reverse()
  const first = state.then ? Math.max(0, all.findIndex(e => Date.parse(e.time) <= state.then)) : 0
  const begin = Math.max(0, first - 2), shown = all.slice(begin, begin + 8)
  return shown.map(e => {
    const li = el('li', state.then && Date.parse(e.time) > state.then ? 'later' : '', el('time', '', time(e.time, true)), el('span', '', e.text))
    return key(li, [e.time, e.type, e.pid, e.name].join(' '))
  }).concat(all.length > begin + 8 ? [key(el('li', '', el('span', ''), el('span', 'soft', `and ${plural(all.length - begin - 8, 'event')} before that`)), 'more')] : shown.length ? [] : [key(el('li', '', el('span', 'soft', 'quiet')), 'none')])
}

let all = false // show all members
const meta = m => Object.entries(m.meta ?? {}).map(([k, v]) => `${k}=${v}`).join(' ')
const fill = m => { const v = m.vitals; return v ? Math.max(v.limit ? v.waiting / v.limit : 0, v.limit_bytes ? v.bytes / v.limit_bytes : 0) : null }
const holds = m => m.holds.map((h, i) => el('span', '', `${h.group} ${h.indices.length > 15 ? h.count : range(h.indices)}${i < m.holds.length - 1 ? ',' : ''} `))

function rows(f) {
  const row = m => {
    const part = fill(m), percent = part >= 1 ? 100 : Math.min(99, Math.round((part ?? 0) * 100))
    const meter = Object.assign(document.createElement('meter'), { min: 0, max: 100, low: 60, high: 90, optimum: 0, value: percent, ariaLabel: `inbox of ${m.pid}` })
    const inbox = m.no_inbox ? el('td', 'soft', 'none') : part === null ? el('td', 'soft', state.then ? '' : m.silent ? 'no answer' : '?') : el('td', percent >= 90 ? 'full tight' : 'tight', meter, percent >= 100 ? 'full' : percent + '\u202f%')
    return key(el('tr', '', el('td', '', chooser(m.pid, 'pid', el('span', '', m.pid))), el('td', '', m.leads.join(', ')), el('td', 'holds', ...holds(m)), inbox,
      el('td', 'num', m.mail ? m.mail.toLocaleString('en') : ''), el('td', 'wide tight', since(m.since)), el('td', 'wide', m.host), el('td', 'wide meta', meta(m))), m.pid)
  }
  const lost = d => {
    const td = el('td', '', (d.time ? time(d.time) + ', ' : '') + (d.failed ? d.reason || 'it failed' : 'it left'))
    td.colSpan = 3
    return key(el('tr', 'gone', el('td', '', el('span', 'pid', el('span', '', d.pid))), td, el('td', 'num', d.mail ? String(d.mail) : ''), el('td', 'wide', ''), el('td', 'wide', d.host ?? ''), el('td', 'wide', '')), 'gone ' + d.pid)
  }
  const rest = (text, id) => {
    const button = el('button', 'more', text)
    button.id = id
    const td = el('td', '', button)
    td.colSpan = 8
    return key(el('tr', '', td), id)
  }
  const words = $('find').value.toLowerCase().split(/\s+/).filter(Boolean)
  const found = texts => words.every(w => texts.some(t => t?.toLowerCase().includes(w)))
  let members = f.members.filter(m => !words.length || found([m.pid, m.host, meta(m), ...m.leads, ...m.holds.map(h => h.group)]))
  // If there are many members, only those with problems or duties are shown, and the others on request.
  const telling = m => (m.silent || (fill(m) ?? 0) > .6) * 4 + (m.mail > 0) * 2 + (m.leads.length > 0) + (m.pid === chosen) * 8
  if (members.length > few && !all) members = members.toSorted((a, b) => telling(b) - telling(a))
  const left = f.gone.filter(d => !words.length || found([d.pid, d.host])), gone = left.slice(0, all ? Infinity : 8)
  const shown = all ? members : members.slice(0, few)
  $('find').hidden = f.members.length <= 12
  if (!members.length && !gone.length) return [key(el('tr', '', el('td', 'soft', words.length ? 'No member has that in its name, host or meta.' : 'Nobody is here.')), 'none')]
  return [...shown.map(row), ...(members.length > shown.length ? [rest(`Show the other ${members.length - shown.length}`, 'everybody')] : []), ...gone.map(lost),
    ...(left.length > gone.length ? [rest(`Show the other ${left.length - gone.length} that have gone`, 'everybody-gone')] : [])]
}

// sentence begins a text with a capital, unless it begins with a name.
const sentence = p => [p.pid, p.election, p.group].includes(p.text.split(' ')[0]) ? p.text : p.text[0].toUpperCase() + p.text.slice(1)

// causes returns the problems that follow from no other, each with a list of those that follow from it.
const causes = f => f.problems.reduce((all, p) => { p.follows && all.length ? all.at(-1).so.push(p) : all.push({ ...p, so: [] }); return all }, [])

// advice says what follows from a cause, what mends it, and what to type.
const advice = p => [
  p.so.length ? el('ul', 'so', ...p.so.slice(0, 6).map(c => el('li', '', sentence(c))), p.so.length > 6 ? el('li', '', `and ${p.so.length - 6} more`) : '') : '',
  p.fix || p.next ? el('p', 'fix', ...(p.fix ? mend(p.fix) : []), p.next ? el('span', 'soft', p.fix ? 'See ' : '', el('code', '', p.next)) : '') : '']
const mend = fix => { const at = fix.indexOf('fabric-node'), words = at < 0 ? fix + '.' : fix.slice(0, at); return [el('span', '', words.replace(/^./, c => c.toUpperCase())), at < 0 ? '' : el('code', '', fix.slice(at))] }

// unheard says who has no connection, and what follows if the others have none either.
function unheard(f) {
  const who = f?.members.some(m => m.pid === state.away.pid) ? state.away.pid : 'This page’s server'
  const end = Date.parse(state.away.since) + (f?.coordinator.lease_ms ?? 5000), led = f && services(f).some(e => e.pid)
  const then = led ? clock() < end ? 'nobody leads from' : 'nobody has led since' : clock() < end ? 'they have no leases from' : 'they have had no leases since'
  return [`${who} has not reached NATS`, `If NATS is away for all members, ${then} ${time(end, true)} at the latest.`]
}

function headline(f) {
  const body = document.body, problems = causes(f), first = problems[0], vacant = services(f).filter(e => !e.pid)
  const words = ['', '', 'Two things need attention', 'Three things need attention']
  let line = 'All is well', look = 'is-well', beat = `live, ${time(clock(), true)}`, listed = problems, more = []
  let passed = '' // screen readers do not read ages, which change every second
  if (first?.severity === 'critical' || problems.length === 1) {
    [line, look, listed] = [sentence(first), first.severity === 'critical' ? 'is-bad' : 'is-warn', problems.slice(1)]
    more = [key(el('li', 'plain', ...advice(first)), 'first')]
  } else if (first) [line, look] = [words[problems.length] ?? problems.length + ' things need attention', 'is-warn']
  else if (f.unread?.length) [line, look] = ['Not all is known', 'is-empty']
  else if (!f.members.length && !f.jobs.length) [line, look] = ['Nobody is here', 'is-empty']
  else if (vacant.length) [line, look] = [`Nobody leads ${vacant.length > 1 ? vacant.length + ' elections' : vacant[0].name}`, 'is-empty']
  if (state.lost || state.away) {
    const [who, so] = state.lost ? [`This page's server has not answered`, 'The fabric may be well.'] : unheard(f)
    line = who
    passed = span(clock() - blind())
    look = 'is-away'
    beat = `as of ${time(f.time, true)}`
    listed = problems
    more = [key(el('li', 'plain', so), 'away')]
  } else if (state.then) {
    line = state.unknown ? `Nobody knows how it was at ${time(state.then, true)}` : `This was at ${time(state.then, true)}`
    look = state.unknown ? 'is-away is-then' : 'is-then'
    beat = 'not live'
    listed = state.thenFabric && !state.unknown ? problems : []
    const now = el('button', 'more', 'Back to now')
    now.id = 'now'
    more = [key(el('li', 'plain', now), 'now')]
  }
  body.className = look + (chosen ? ' chosen' : '')
  document.title = (look === 'is-away' ? '(away) ' : problems.length ? `(${problems.length}) ` : '') + f.cluster
  const colour = { 'is-well': '%2316a06a', 'is-warn': '%23e0a030', 'is-bad': '%23d84040' }[look] ?? '%23888'
  const icon = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 8 8'><circle cx='4' cy='4' r='3' fill='${colour}'/></svg>`
  if ($('icon').getAttribute('href') !== icon) $('icon').href = icon
  $('fabric').textContent = f.cluster
  $('env').textContent = f.env
  $('beat').textContent = beat
  put($('headline'), [el('span', '', line), ...(passed ? [hidden(el('span', '', ' for ' + passed))] : [])])
  $('headline').className = line.length + passed.length > 40 ? 'long' : ''
  put($('problems'), [...more, ...listed.slice(0, 8).map(p => el('li', p.severity, el('div', '', el('p', '', sentence(p)), ...advice(p)))),
    ...(listed.length > 8 ? [key(el('li', 'plain soft', `and ${listed.length - 8} more`), 'more')] : []),
    ...(f.unread ?? []).map(u => key(el('li', 'plain soft', `Not known, ${u.part}: ${u.reason}`), 'unread ' + u.part))])
}

const cell = (cls, ...kids) => el('td', cls, ...kids)

// jobs lists the jobs, first those that need a person.
function jobs(f) {
  const bad = j => ['failed', 'given up', 'missed'].includes(j.result), ill = j => bad(j) || j.overdue === true
  return f.jobs.toSorted((a, b) => ill(b) - ill(a)).map(j => key(el('tr', '', cell('', j.name),
    cell(bad(j) ? 'nobody' : '', j.result + (j.failure ? ': ' + j.failure : '')), cell('wide tight', j.by ?? ''), cell('tight', j.began ? since(j.began) + ' ago' : ''),
    cell('wide tight', j.ended ? span(Date.parse(j.ended) - Date.parse(j.began)) : ''), cell('wide tight', j.success ? since(j.success) + ' ago' : 'never'),
    cell(j.overdue ? 'full tight' : 'tight', j.overdue ? 'overdue' : j.next ? 'in ' + span(Date.parse(j.next) - clock()) : '')), j.name))
}

// streams lists how far each group has come, and below it its stuck keys.
const streams = f => (f.streams ?? []).flatMap(s => [
  key(el('tr', '', cell('', s.name === s.group ? s.name : `${s.name}, ${s.group}`), cell('num', s.behind.toLocaleString('en')), cell('num wide', since(s.oldest)),
    cell(s.stuck_keys ? 'num full' : 'num', String(s.stuck_keys)), cell('num', s.skipped.toLocaleString('en')), cell('num wide', String(s.members))), s.group),
  ...s.stuck.slice(0, 5).map(k => key(el('tr', 'below', Object.assign(cell('meta',
    el('bdi', '', k.key), `: message ${k.seq}, ${plural(k.attempts, 'attempt')} in ${since(k.since) || '0 seconds'}${k.failure ? ': ' : ''}`, el('bdi', '', k.failure)), { colSpan: 6 })), s.group + ' ' + k.key))])

// seats lists who has one of the seats that lead --at-most allows, and who waits.
const seats = f => (f.limits ?? []).map(l => key(el('li', '', el('span', '', l.name),
  el('span', 'seats', ...l.seats.filter(s => s.pid).map(s => name(s.pid))),
  el('span', 'soft', `${l.seats.filter(s => s.pid).length} of ${l.at_most}${l.waiting?.length ? `, ${l.waiting.length} waiting` : ''}`)), 'seats ' + l.name))

// fit hides the names that their tiles are too narrow for.
function fit() {
  const all = [...document.querySelectorAll('.fit')], cut = all.map(e => e.scrollWidth > e.clientWidth)
  all.forEach((e, i) => e.classList.toggle('cut', cut[i]))
}

const shown = () => state.then ? state.thenFabric ?? state.now : state.now
let drawn = 0, last = 0
function draw() {
  drawn = 0
  last = Date.now()
  const f = shown()
  if (!f) {
    $('headline').textContent = state.lost ? 'This page’s server does not answer' : state.away ? `${unheard(null)[0]} for ${span(clock() - blind())}` : ''
    $('beat').textContent = state.lost ? 'trying again' : state.away ? 'NATS is away' : 'connecting'
    return
  }
  headline(f)
  const elections = services(f), led = elections.filter(e => e.pid).length, mail = f.mail.reduce((n, m) => n + m.waiting, 0)
  const total = f.groups.reduce((n, g) => n + g.total, 0), held = f.groups.reduce((n, g) => n + g.held, 0)
  const sums = [[f.members.length, f.members.length === 1 ? 'member' : 'members']]
  if (elections.length) sums.push([`${led} of ${elections.length}`, 'elections led'])
  if (f.jobs.length) sums.push([f.jobs.length, f.jobs.length === 1 ? 'job' : 'jobs'])
  if (total) sums.push([`${held.toLocaleString('en')} of ${total.toLocaleString('en')}`, f.groups.every(g => g.partitions) ? 'partitions held' : 'indices held'])
  if (!state.then && f.mail.length && !f.unread?.some(u => u.part === 'mail')) sums.push([mail, 'mail waiting'])
  if (!state.then && f.dead_letters) sums.push([f.dead_letters, 'dead letters'])
  put($('sums'), sums.map(([v, k]) => key(el('div', '', el('dt', '', k), el('dd', '', typeof v === 'number' ? v.toLocaleString('en') : v)), k)))
  const leaders = [...elections.toSorted((a, b) => !!b.lost - !!a.lost).slice(0, open ? Infinity : 12).map(e => key(el('li', '', el('span', '', e.name),
    e.pid ? name(e.pid) : el('span', e.lost || e.foreign ? 'nobody' : 'soft', 'nobody'), el('span', 'soft', since(e.since ?? e.ended))), e.name)), ...seats(f)]
  $('work').hidden = !leaders.length && !f.groups.length
  $('work').classList.toggle('alone', !leaders.length || !f.groups.length)
  $('leaders').parentNode.hidden = !leaders.length
  put($('leaders'), leaders)
  for (const [id, list] of [['jobs', jobs(f)], ['streams', streams(f)]]) {
    $(id).closest('section').hidden = !list.length
    put($(id), list)
  }
  put($('groups'), f.groups.map(g => key(g.partitions ? parts(g) : indices(g), g.name)))
  lanes(f)
  put($('log'), log())
  put($('rows'), rows(f))
  fit()
}
const redraw = () => { drawn ||= requestAnimationFrame(draw) }

// The past: one request is under way at a time, and only the newest moment counts.
let asking = false
async function look() {
  if (asking) return
  for (asking = true; state.then; ) {
    const at = state.then
    state.unknown = at < state.past.from
    if (!state.unknown) try {
      const r = await fetch('status.json?at=' + encodeURIComponent(new Date(at).toISOString()))
      const f = r.ok ? await r.json() : null
      state.unknown = !f
      if (state.then && f) state.thenFabric = f
    } catch { state.unknown = true }
    redraw()
    if (state.then === at) break
  }
  asking = false
}
function turn(seconds) {
  if (!state.then) state.end = clock()
  state.then = seconds < 0 ? state.end + seconds * 1000 : null
  slider.value = seconds
  if (!state.then) state.thenFabric = null
  redraw()
  look()
}
slider.addEventListener('input', () => turn(+slider.value))

const choose = pid => { chosen = chosen === pid ? null : pid; for (const e of document.querySelectorAll('.on')) e.classList.remove('on'); redraw() }
document.addEventListener('click', e => {
  const button = e.target.closest('button, .cells li')
  if (!button) return
  if (button.dataset.pid) choose(button.dataset.pid)
  if (button.id.startsWith('everybody')) all = true
  if (button.id === 'elections') open = true
  if (button.id === 'now') { turn(0); slider.focus() }
  redraw()
})
document.addEventListener('keydown', e => {
  if (e.key !== 'Escape') return
  if (chosen) choose(chosen)
  else if (state.then) turn(0)
})
$('find').addEventListener('input', redraw)
addEventListener('resize', redraw)

// Live data: a hidden tab has no connection, because browsers open only six connections to a server.
let stream = null, again = 0, heard = 0
const hear = (type, f) => stream.addEventListener(type, e => { heard = Date.now(); state.lost = null; f(JSON.parse(e.data)); redraw() })
function listen() {
  clearTimeout(again)
  if (document.hidden || stream) return
  heard = Date.now()
  stream = new EventSource('events')
  hear('fabric', f => { state.now = f; state.away = null })
  hear('change', c => {
    const members = new Map(state.now.members.map(m => [m.pid, m]))
    for (const pid of c.without) members.delete(pid)
    for (const m of c.fabric.members) members.set(m.pid, m)
    state.now = { ...c.fabric, members: c.order ? c.order.map(pid => members.get(pid)) : [...members.values()] }
    state.away = null
  })
  hear('past', p => { state.past = { from: Date.parse(p.from), recorded: p.recorded, events: p.events } })
  hear('happened', events => {
    const from = clock() - 2 * hour
    state.past.events = [...state.past.events, ...events].filter(e => Date.parse(e.time) > from).sort(byTime).slice(-5000)
  })
  hear('away', a => { state.away = a })
  hear('beat', b => { state.skew = Date.parse(b.time) - Date.now() })
  stream.onerror = () => { state.lost ??= heard; silence(); again = setTimeout(listen, 2000); redraw() }
}
const silence = () => { stream?.close(); stream = null }
document.addEventListener('visibilitychange', () => { if (document.hidden) silence(); else listen() })
setInterval(() => {
  if (stream && Date.now() - heard > 15e3) stream.onerror() // the connection has ended without an event
  if (document.hidden) return
  if (shown() && Date.now() - last < (blind() || shown().problems.length ? 2e3 : 10e3)) headline(shown())
  else redraw()
}, 1000)
listen()
