package gauge

import (
	"slices"
	"strings"

	"github.com/natsfabric/natsfabric/status"
)

// maxObjectsPerCode limits the samples of ProblemObjects, each of which becomes an alert.
const maxObjectsPerCode = 100

// problemSamples returns the metrics of a snapshot's problems.
func problemSamples(f *status.Fabric) (all []Sample) {
	add := func(f *Family, v float64, labels ...string) { all = append(all, Sample{f, v, labels}) }
	add(Stalled, boolValue(f.Stalled))
	causes, byCode := map[status.Severity]float64{}, map[status.Code][]status.Problem{}
	for _, p := range f.Problems {
		causes[p.Severity] += boolValue(!p.Follows)
		byCode[p.Code] = append(byCode[p.Code], p)
	}
	add(Problems, causes[status.Critical], string(status.Critical))
	add(Problems, causes[status.Warning], string(status.Warning))
	for code, problems := range byCode {
		count := 0
		for _, p := range problems {
			count += 1 + len(p.Also)
		}
		add(ProblemCodes, float64(count), string(code))
		for _, labels := range objectLabels(problems) {
			add(ProblemObjects, 1, labels...)
		}
	}
	return all
}

// objectLabels returns the label values of ProblemObjects for the problems of one code. They have no duplicates, which
// Prometheus would reject. They are sorted before they are limited, so that the same alerts keep firing.
func objectLabels(problems []status.Problem) (all [][]string) {
	for _, p := range problems {
		objects := p.Objects()
		if len(objects) == 0 {
			objects = []string{""}
		}
		for _, object := range objects {
			all = append(all, []string{string(p.Code), string(p.Severity), strings.ToValidUTF8(object, "\uFFFD")})
		}
	}
	slices.SortFunc(all, slices.Compare)
	all = slices.CompactFunc(all, slices.Equal)
	return all[:min(len(all), maxObjectsPerCode)]
}
