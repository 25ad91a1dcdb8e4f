package conn

import "testing"

func TestFlaws(t *testing.T) {
	const safe, warned, critical = 0, 1, 2
	for version, want := range map[string]int{
		"1.4.1": critical, "2.11.6": critical, "2.12.1": critical, "2.12.2": warned, "2.12.15": warned, "2.14.0": critical, "2.14.3": critical,
		"2.14.4": warned, "2.14.9": warned, "2.14.10": safe, "2.15.0": warned, "2.15.2": warned, "2.15.3": safe, "2.15.3-RC.1": safe,
		"2.16.0": safe, "3.0.0": safe, "": safe, "dev": safe, "2": safe,
	} {
		got := safe
		if found := Flaws(version); len(found) > 0 && found[0].Critical {
			got = critical
		} else if len(found) > 0 {
			got = warned
		}
		if got != want {
			t.Errorf("Flaws(%q) = %v, want the grade %d", version, Flaws(version), want)
		}
	}
}
