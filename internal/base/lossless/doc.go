// Package lossless finds what JSON would lose of a value: a message, the result of a step, or a
// state. Without that check, a loss shows only in another process, often after a failure.
//
// All checks share the rules for fields (fields.go) and for marshalers (marshaler.go). They differ
// in who reads the value:
//
//   - A stored value is read by the same program, which continues from that value. So [Encode]
//     decodes the value again, and refuses any change. [CheckType] refuses a type in advance.
//   - A message is read by another program, perhaps into another type. So [CheckMessage] refuses
//     only what would arrive empty, and lets a struct keep unexported fields beside exported ones.
package lossless
