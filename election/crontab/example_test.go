package crontab_test

import (
	"fmt"
	"log"
	"time"

	"github.com/natsfabric/natsfabric/election/crontab"
)

// On 27 October 2024, the clocks in Berlin showed 02:30 twice. The job is due once.
func ExampleParse() {
	schedule, err := crontab.Parse("CRON_TZ=Europe/Berlin 30 2 * * *")
	if err != nil {
		log.Fatal(err)
	}
	due := time.Date(2024, time.October, 26, 0, 0, 0, 0, time.UTC)
	for range 3 {
		due = schedule.Next(due)
		fmt.Println(due)
	}
	// Output:
	// 2024-10-26 00:30:00 +0000 UTC
	// 2024-10-27 00:30:00 +0000 UTC
	// 2024-10-28 01:30:00 +0000 UTC
}
