package cli

import "testing"

func TestNearestName(t *testing.T) {
	known := []string{"backup", "billing", "crawl", "list"}
	for name, want := range map[string]string{
		"bakup": "backup", "backupp": "backup", "crwal": "crawl", "lsit": "list", "lisd": "list", "bil": "billing",
		"payroll": "", "x": "", "": "",
	} {
		if got := Nearest(name, known); got != want {
			t.Errorf("Nearest(%q) = %q, want %q", name, got, want)
		}
	}
}
