package lease

// An operator removes a failed member with a process that joins under the member's PID and leaves
// again. The Meta of that process marks it, so that nobody takes it for the member.
const removalKey, removalValue = "repair", "retire"

// RemovalMeta returns the Meta of a process that only removes the failed member with its PID.
func RemovalMeta() map[string]string { return map[string]string{removalKey: removalValue} }

// IsRemoval reports whether meta is a [RemovalMeta].
func IsRemoval(meta map[string]string) bool {
	return len(meta) == 1 && meta[removalKey] == removalValue
}
