package errtext

import "testing"

func TestOneLine(t *testing.T) {
	for text, want := range map[string]string{
		"":                        "",
		"exit code 1":             "exit code 1",
		"a\nb":                    "a; b",
		"a\r\n\r\n  b\n":          "a; b",
		"a\u2028b":                "a; b",
		"2 errors:\n\t* a\n\t* b": "2 errors: * a; * b",
		"column\tvalue":           "column value",
		"\x1b[2Ja\nb":             "\x1b[2Ja; b",
		"\n":                      "\n",
	} {
		if got := OneLine(text); got != want {
			t.Errorf("OneLine(%q) = %q, want %q", text, got, want)
		}
	}
}
