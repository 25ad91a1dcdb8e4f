package view

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"github.com/natsfabric/natsfabric/fabric"
	"github.com/natsfabric/natsfabric/status"
)

// memberColors are the 256-colour codes of members, in the order of the dashboard's palette.
var memberColors = [...]int{75, 114, 179, 176, 80, 210, 105, 143, 175, 74, 79, 173}

// A palette maps members to indices of memberColors. Members that it lacks have their preferred colour.
type palette map[fabric.PID]int

// paletteOf resolves colour collisions among members that appear side by side: those of one group, and those of the
// whole fabric, if there are enough colours for them. The older member keeps its preferred colour. The dashboard's
// script does the same, so a member has one colour in both.
func paletteOf(f *status.Fabric) palette {
	var all []status.Holder
	for _, m := range f.Members {
		all = append(all, status.Holder{PID: m.PID, Incarnation: m.Incarnation})
	}
	peerSets := [][]status.Holder{all}
	for _, g := range f.Groups {
		peerSets = append(peerSets, g.Members)
	}
	peerSets = slices.DeleteFunc(peerSets, func(set []status.Holder) bool { return len(set) > len(memberColors) })
	members := slices.Concat(peerSets...)
	slices.SortStableFunc(members, func(a, b status.Holder) int { return cmp.Compare(a.Incarnation, b.Incarnation) })

	p := palette{}
	for _, m := range members {
		if _, done := p[m.PID]; !done {
			p[m.PID] = p.freeColor(m.PID, peerSets)
		}
	}
	return p
}

// freeColor returns the first colour, starting at pid's preferred one, that none of its peers has.
func (p palette) freeColor(pid fabric.PID, peerSets [][]status.Holder) int {
	var taken [len(memberColors)]bool
	for _, set := range peerSets {
		if !slices.ContainsFunc(set, func(h status.Holder) bool { return h.PID == pid }) {
			continue
		}
		for _, peer := range set {
			if color, ok := p[peer.PID]; ok {
				taken[color] = true
			}
		}
	}
	color := preferredColor(pid)
	for tries := 0; tries < len(taken) && taken[color]; tries++ {
		color = (color + 1) % len(taken)
	}
	return color
}

// style returns the ANSI style of a member.
func (p palette) style(pid fabric.PID) string {
	color, ok := p[pid]
	if !ok {
		color = preferredColor(pid)
	}
	return fmt.Sprintf("\x1b[38;5;%dm", memberColors[color])
}

// preferredColor hashes a name. A trailing number is added to the hash, so that web-1 to web-12 all differ.
func preferredColor(pid fabric.PID) int {
	stem := max(len(strings.TrimRight(string(pid), "0123456789")), len(pid)-6)
	number, _ := strconv.Atoi(string(pid[stem:]))
	h := fnv.New32a()
	h.Write([]byte(pid[:stem]))
	return int((uint64(h.Sum32()) + uint64(number)) % uint64(len(memberColors)))
}
