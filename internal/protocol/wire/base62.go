package wire

import (
	"crypto/rand"
	"math"
	"strings"
)

// maxIDLen is the length of the largest ID in base 62.
const maxIDLen = 11

// AppendID appends id, written in base 62.
func AppendID(b []byte, id uint64) []byte {
	var digits [maxIDLen]byte
	i := len(digits)
	for {
		i--
		digits[i] = Base62[id%62]
		if id /= 62; id == 0 {
			return append(b, digits[i:]...)
		}
	}
}

// ParseID parses an ID. It accepts exactly what AppendID writes, except that 0 is not a valid ID.
func ParseID(s string) (uint64, bool) {
	if s == "" || s[0] == '0' || len(s) > maxIDLen {
		return 0, false
	}
	n := uint64(0)
	for i := range len(s) {
		d := uint64(digitValue[s[i]])
		if d == noDigit {
			return 0, false
		}
		if i == maxIDLen-1 && n > (math.MaxUint64-d)/62 {
			return 0, false
		}
		n = n*62 + d
	}
	return n, true
}

const noDigit = 62

// digitValue maps each byte to its value as a base 62 digit, or to noDigit.
var digitValue = func() (of [256]uint8) {
	for b := range of {
		of[b] = noDigit
		if d := strings.IndexByte(Base62, byte(b)); d >= 0 {
			of[b] = uint8(d)
		}
	}
	return of
}()

// Base62 has the digits of the numbers on the wire. Nonces, secrets and types consist of them, too.
const Base62 = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// isBase62 reports whether s has only characters of Base62.
func isBase62(s string) bool {
	for i := range len(s) {
		if digitValue[s[i]] == noDigit {
			return false
		}
	}
	return true
}

// Random returns n cryptographically random characters of Base62.
func Random(n int) string {
	out, in := make([]byte, n), make([]byte, max(n, 16))
	for i := 0; i < n; {
		in = in[:max(n-i, 16)]
		_, _ = rand.Read(in) // never fails (crypto/rand)
		for _, b := range in {
			// 248 is 4*62. Larger bytes are rejected to avoid modulo bias.
			if b < 248 && i < n {
				out[i] = Base62[b%62]
				i++
			}
		}
	}
	return string(out)
}
