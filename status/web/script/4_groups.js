// Leaders, slots, and the assignment of each balance group.

const maxListedLeaders = 12, maxListedGroups = 6

// A grid has at most maxCells cells. In a larger group, one cell stands for several indices.
const maxCells = 256

// A group with more than maxGridPartitions partitions is drawn as one bar, so that it takes little height.
const maxGridPartitions = 64

// ownerGrid draws one cell for each index or partition, in the colour of its owner.
function ownerGrid(group, holders) {
  const perCell = Math.ceil(group.total / maxCells) || 1, cells = Math.ceil(group.total / perCell)
  const owners = Array(cells).fill(null)
  for (const m of holders) {
    for (const { first, count } of parseRanges(m.indices)) owners.fill(m.pid, Math.floor(first / perCell), Math.ceil((first + count) / perCell))
  }
  const cell = pid => pid ? ofMember(withProps(el('li', ''), { title: pid }), pid) : el('li', 'free')
  const grid = withProps(el('ul', cells > 64 ? 'cells fine' : 'cells', ...owners.map(cell)), { role: 'img' })
  grid.ariaLabel = `${group.total} ${unitOf(group)}: ` + holders.slice(0, maxListed).map(m => `${m.pid} ${m.count}`).join(', ') +
    (holders.length > maxListed ? ` and ${holders.length - maxListed} more members` : '')
  grid.style.setProperty('--columns', cells > 64 ? 128 : Math.min(32, Math.max(cells, 8)))
  return grid
}

// ownerBar draws segments side by side, each with a width in proportion to its count. A segment without a PID is idle.
const ownerBar = segments => el('ol', 'bar', ...segments.map(({ pid, label, count }) => {
  const li = pid ? keyed(el('li', '', segmentButton(pid, label)), `${pid} ${label}`) : el('li', 'free', el('span', 'unseen', `${label}: idle`))
  li.style.flex = count
  return li
}))

function segmentButton(pid, label) {
  const description = `${pid} holds ${label}`
  return withProps(memberButton(pid, '', el('b', 'fit', pid), el('span', 'fit', label)), { title: description, ariaLabel: description })
}

const unitOf = group => group.partitions ? 'partitions' : 'indices'

// holdersOf returns the members that work on something. An absent member only has indices reserved.
const holdersOf = group => group.members.filter(m => m.count && m.standing !== 'away')

function groupTitle(group) {
  const total = plural(group.total, group.partitions ? 'partition' : 'index', unitOf(group))
  let text = total + (group.per_zone ? ' in every zone' : '')
  if (group.total === 0) text = 'no workers'
  else if (group.held < group.total) text = `${formatNumber(group.held)} of ${total} held`
  if (group.reserved) text += `, ${formatNumber(group.reserved)} idle and reserved`
  return el('h2', '', group.name + ' ', el('small', '', text))
}

// selectionCaption names the selected member below a group, because its segment may be too narrow for a label.
function selectionCaption(group) {
  const m = holdersOf(group).find(m => m.pid === state.selected)
  return m ? el('b', '', `${m.pid} holds ${m.indices.length > 30 ? m.count : formatRanges(m.indices)}`) : el('span', '')
}

function partitionGroup(group) {
  const holders = holdersOf(group), figures = []
  const asBar = group.total > maxGridPartitions && holders.length <= maxListed
  for (const zone of group.per_zone ? [...new Set(group.members.map(m => m.zone ?? ''))].sort() : [null]) {
    const inZone = holders.filter(m => zone === null || (m.zone ?? '') === zone)
    const segments = inZone.map(({ pid, count }) => ({ pid, count, label: plural(count, 'partition') }))
    const idle = group.total - segments.reduce((n, s) => n + s.count, 0)
    if (idle > 0) segments.push({ count: idle, label: plural(idle, 'partition') })
    figures.push(zone ? el('p', 'soft', zone) : '', asBar ? ownerBar(segments) : ownerGrid(group, inZone))
  }
  const legend = holders.slice(0, maxListed).map(m => keyed(memberButton(m.pid, 'pid', el('span', '', m.pid), el('span', 'soft', String(m.count))), m.pid))
  const more = holders.length > maxListed ? el('span', 'soft', `and ${holders.length - maxListed} more`) : ''
  return el('div', '', groupTitle(group), ...figures, el('p', 'owners', ...legend, more))
}

function indexGroup(group) {
  if (group.total === 0) return el('div', '', groupTitle(group))
  const ranges = holdersOf(group).flatMap(m => parseRanges(m.indices).map(r => ({ ...r, pid: m.pid }))).sort((a, b) => a.first - b.first)
  if (ranges.length > maxListed) return el('div', '', groupTitle(group), ownerGrid(group, holdersOf(group)), el('p', 'ends', selectionCaption(group)))

  const segments = []
  const add = (first, count, pid) => count > 0 && segments.push({ pid, count, label: count > 1 ? `${first}–${first + count - 1}` : `${first}` })
  let next = 0
  for (const { pid, first, count } of ranges) {
    add(next, first - next)
    add(first, count, pid)
    next = Math.max(next, first + count)
  }
  add(next, group.total - next)
  const scale = el('p', 'ends', el('span', '', '0'), selectionCaption(group), el('span', '', String(group.total - 1)))
  return el('div', '', groupTitle(group), ownerBar(segments), ariaHidden(scale))
}

// vacancyText says why an election has no leader.
function vacancyText(e) {
  if (!e.lease_ends) return needsLeader(e) ? 'no leader' : 'idle'
  const left = Date.parse(e.lease_ends) - (state.pastTime ?? staleSince() ?? serverNow())
  return `${e.lost} failed; its lease ends in ${formatDuration(left)}`
}

function leaderItem(e) {
  const leader = e.pid ? memberLabel(e.pid) : el('span', needsLeader(e) ? 'nobody' : 'soft', vacancyText(e))
  return keyed(el('li', '', el('span', '', e.name), leader, el('span', 'soft', formatAge(e.since ?? e.ended))), e.name)
}

// slotsItem shows who holds the slots of lead --at-most, and how many processes wait for one.
function slotsItem(limit) {
  const holders = limit.seats.filter(s => s.pid), waiting = limit.waiting?.length ? `, ${limit.waiting.length} waiting` : ''
  return keyed(el('li', '', el('span', '', limit.name), el('span', 'seats', ...holders.map(s => memberLabel(s.pid))),
    el('span', 'soft', `${holders.length} of ${limit.at_most}${waiting}`)), 'slots ' + limit.name)
}

function renderLeadersAndGroups(f) {
  const troubled = namesWithProblems(f), listItem = button => el('li', 'wide-item', button)
  const elections = shortList(serviceElections(f), {
    noun: 'elections', limit: maxListedLeaders, textsOf: e => [e.name, e.pid, e.lost],
    priority: e => e.lost || e.foreign || troubled.has(e.name) ? 2 : e.pid ? 1 : 0,
  })
  const limits = shortList(f.limits ?? [], {
    noun: 'limits', limit: maxListedLeaders, textsOf: l => [l.name, ...l.seats.map(s => s.pid)], priority: l => l.waiting?.length ?? 0,
  })
  const groups = shortList(f.groups, {
    noun: 'groups', limit: maxListedGroups, textsOf: g => [g.name, ...g.members.map(m => m.pid)], priority: g => troubled.has(g.name),
  })
  const leaders = [...listElements(elections, leaderItem, listItem), ...listElements(limits, slotsItem, listItem)]
  $('work').hidden = !leaders.length && !groups.shown.length
  $('work').classList.toggle('alone', !leaders.length || !groups.shown.length)
  $('leaders').parentNode.hidden = !leaders.length
  patchChildren($('leaders'), leaders)
  patchChildren($('groups'), listElements(groups, g => keyed(g.partitions ? partitionGroup(g) : indexGroup(g), g.name), button => el('p', '', button)))
}
