package bucketkey

import (
	"encoding/base64"
	"strings"
)

// A key of a set is stored in one of two forms. A plain key has only letters, digits, '_', '-', '.'
// and '/', and is one subject token. Any other key is encoded, and takes two tokens.
//
// Each form has its own record of freed keys. Such a record declares every key obsolete that it
// does not list, and a stored record of plain keys may come from a sweep that saw no encoded key.
const (
	encodedPrefix = "b64."
	freedPlain    = "._.freed"
	freedEncoded  = "._.freed-b64"
)

// SharedValue returns the bucket's key for one key of a set of package values. "*" is a key like
// any other here, and no wildcard.
func SharedValue(set, key string) string {
	if strings.ContainsFunc(key, needsEncoding) {
		return prefixSharedValue + set + "." + encodedPrefix + base64.RawURLEncoding.EncodeToString([]byte(key))
	}
	return prefixSharedValue + set + "." + strings.ReplaceAll(key, ".", "=")
}

func needsEncoding(c rune) bool {
	alphanumeric := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9'
	return !alphanumeric && !strings.ContainsRune("_-./", c)
}

// SplitSharedValue returns the arguments from which [SharedValue] has built key. ok is false for
// the other records of a set.
func SplitSharedValue(key string) (set, name string, ok bool) {
	rest, inSet := strings.CutPrefix(key, prefixSharedValue)
	set, stored, hasName := strings.Cut(rest, ".")
	if !inSet || !hasName {
		return "", "", false
	}

	encoded, isEncoded := strings.CutPrefix(stored, encodedPrefix)
	if !isEncoded {
		isPlain := !strings.Contains(stored, ".")
		name = strings.ReplaceAll(stored, "=", ".")
		if !isPlain || strings.ContainsFunc(name, needsEncoding) {
			return "", "", false
		}
		return set, name, true
	}

	decoded, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || SharedValue(set, string(decoded)) != key { // a key has only one stored form
		return "", "", false
	}
	return set, string(decoded), true
}

// ValueSet returns a pattern for all records of a set: its values and its [ValueSetRecords].
func ValueSet(set string) string { return prefixSharedValue + set + ".>" }

// IsInValueSet reports whether key matches a pattern of [ValueSet].
func IsInValueSet(key string) bool { return strings.HasPrefix(key, prefixSharedValue) }

// ValueSetRecords returns a pattern for the records of a set that are not values.
func ValueSetRecords(set string) string { return prefixSharedValue + set + "._.*" }

// FreedValues returns the keys of the records that say which earlier records of a set are deleted:
// the one for plain keys, and the one for encoded keys.
func FreedValues(set string) []string {
	return []string{prefixSharedValue + set + freedPlain, prefixSharedValue + set + freedEncoded}
}

// FreedValuesFor returns the key of [FreedValues] that covers key, a result of [SharedValue].
func FreedValuesFor(key string) string {
	set, stored, _ := strings.Cut(strings.TrimPrefix(key, prefixSharedValue), ".")
	if strings.HasPrefix(stored, encodedPrefix) {
		return prefixSharedValue + set + freedEncoded
	}
	return prefixSharedValue + set + freedPlain
}

// ValueSweep returns a key that exists briefly while a process writes [FreedValues].
func ValueSweep(set string) string { return prefixSharedValue + set + "._.sweep" }
