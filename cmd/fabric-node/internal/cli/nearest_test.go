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

func TestNearestFabric(t *testing.T) {
	known := []string{"billing/production", "notifications/dev", "shop/production"}
	for name, want := range map[string]string{
		"shpo/production":  "shop/production",
		"Shop/production":  "shop/production",
		"shop/prod":        "shop/production",
		"bill/production":  "billing/production",
		"test/production":  "",
		"api/production":   "",
		"notifications/qa": "",
	} {
		if got := NearestFabric(name, known); got != want {
			t.Errorf("NearestFabric(%q) = %q, want %q", name, got, want)
		}
	}
}
