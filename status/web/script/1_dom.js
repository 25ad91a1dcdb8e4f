// The dashboard renders a status.Fabric, which the server sends as server-sent events. The files in this directory
// are concatenated in the order of their names into one module.
//
// This file builds and updates DOM nodes. Meta values, hosts, keys and errors are untrusted, so all text goes into
// text nodes and never into markup.

const $ = id => document.getElementById(id)

// escapeControls shows control characters as \uXXXX. U+202E, for one, would reverse the rest of its line.
const escapeControls = text =>
  text.replace(/[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, c => '\\u' + c.charCodeAt(0).toString(16).padStart(4, '0'))

// el creates an element. It skips empty children, and turns strings into text nodes.
function el(tag, className, ...children) {
  const e = document.createElement(tag)
  if (className) e.className = className
  e.append(...children.filter(c => c !== '' && c != null).map(c => typeof c === 'string' ? escapeControls(c) : c))
  return e
}

const td = (className, ...children) => el('td', className, ...children)
const withProps = Object.assign
const ariaHidden = e => withProps(e, { ariaHidden: 'true' })

// isolated keeps right-to-left text from reordering the words around it.
const isolated = text => el('bdi', '', text)

// keyed gives an element an identity, by which patchChildren matches it with the element that it replaces.
function keyed(e, key) {
  e.dataset.key = key
  return e
}

// patchChildren makes the children of parent equal to the given ones. It updates existing nodes in place, so that the
// focus, the text selection and the scroll position survive a redraw.
function patchChildren(parent, children) {
  const wantedKeys = new Set(children.map(c => c.dataset?.key).filter(Boolean))
  const byKey = new Map([...parent.children].filter(c => wantedKeys.has(c.dataset.key)).map(c => [c.dataset.key, c]))
  let cursor = parent.firstChild
  for (const child of children) {
    while (cursor?.dataset?.key && !wantedKeys.has(cursor.dataset.key)) cursor = removeAndAdvance(cursor)
    const key = child.dataset?.key
    const existing = key ? byKey.get(key) : cursor?.dataset?.key ? null : cursor
    if (!existing || existing.nodeName !== child.nodeName) {
      parent.insertBefore(child, cursor)
      continue
    }
    if (existing === cursor) cursor = cursor.nextSibling
    else parent.insertBefore(existing, cursor)
    patchNode(existing, child)
  }
  while (cursor) cursor = removeAndAdvance(cursor)
}

function removeAndAdvance(node) {
  const next = node.nextSibling
  node.remove()
  return next
}

// patchNode copies the text, attributes and children of source to target. It sets styles through the CSSOM, because
// the content security policy forbids style attributes.
function patchNode(target, source) {
  if (target.nodeType === Node.TEXT_NODE) {
    if (target.data !== source.data) target.data = source.data
    return
  }
  if (target.style.cssText !== source.style.cssText) target.style.cssText = source.style.cssText
  for (const { name } of [...target.attributes]) {
    if (name !== 'style' && !source.hasAttribute(name)) target.removeAttribute(name)
  }
  for (const { name, value } of source.attributes) {
    if (name !== 'style' && target.getAttribute(name) !== value) target.setAttribute(name, value)
  }
  patchChildren(target, [...source.childNodes])
}

// hideClippedLabels hides the labels that do not fit into their tiles.
function hideClippedLabels() {
  const labels = [...document.querySelectorAll('.fit')]
  const clipped = labels.map(e => e.scrollWidth > e.clientWidth) // measure all first, to lay out only once
  labels.forEach((e, i) => e.classList.toggle('cut', clipped[i]))
}
