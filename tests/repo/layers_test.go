package repo

import (
	"regexp"
	"strings"
	"testing"

	"github.com/natsfabric/natsfabric/internal/natstest/checkout"
)

// layersPage has the only list of the layers, as a table with a row for each, from the top.
const layersPage = "internal/README.md"

var (
	// layerCell matches the first cell of a row of that table, and folderLink a folder in it.
	layerCell  = regexp.MustCompile(`(?m)^\| \[[^|]+`)
	folderLink = regexp.MustCompile(`\[(\w+)\]`)
)

// readLayers returns the row of each folder of internal. The top row is 0.
func readLayers(t *testing.T) (rows map[string]int) {
	t.Helper()
	rows = map[string]int{}
	for row, cell := range layerCell.FindAllString(checkout.Read(t, layersPage), -1) {
		for _, link := range folderLink.FindAllStringSubmatch(cell, -1) {
			rows[link[1]] = row
		}
	}
	if len(rows) == 0 {
		t.Fatalf("%s has no table of layers", layersPage)
	}
	return rows
}

// internalFolder returns the folder of internal that a package is in, or "" if it is elsewhere.
func internalFolder(name string) string {
	below, isInternal := strings.CutPrefix(name, "internal/")
	if !isInternal {
		return ""
	}
	folder, _, _ := strings.Cut(below, "/")
	return folder
}

// TestLayers checks direct imports, which is enough because each of them leads downwards.
func TestLayers(t *testing.T) {
	rows := readLayers(t)
	mayImport := func(from, to string) bool {
		if to == "" {
			return from == "ops"
		}
		return to == from || rows[to] > rows[from]
	}

	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, module+"/")
		folder := internalFolder(name)
		if folder == "" || folder == "natstest" {
			continue
		}
		if _, listed := rows[folder]; !listed {
			t.Errorf("%s is in no layer: move it into a folder that %s names", name, layersPage)
			continue
		}

		for _, path := range p.Imports {
			imported, ours := strings.CutPrefix(path, module+"/")
			if ours && !mayImport(folder, internalFolder(imported)) {
				t.Errorf("%s imports %s, which is not in a lower layer of %s", name, imported, layersPage)
			}
		}
	}
}
