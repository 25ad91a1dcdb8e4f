package names

import "testing"

func TestIsFabricStream(t *testing.T) {
	for _, bucket := range []string{Bucket("shop", "production"), Bucket("my_shop", "mail")} {
		for _, name := range Streams(bucket) {
			if !IsFabricStream(name) {
				t.Errorf("IsFabricStream(%q) = false, want true", name)
			}
		}
	}
	for _, name := range []string{"", "ORDERS", "KV_settings", "KV_fab_settings", "fab_orders", "fab_orders_mail", "fab_shop_production_orders", "shop_production_mail"} {
		if IsFabricStream(name) {
			t.Errorf("IsFabricStream(%q) = true, want false", name)
		}
	}
}
