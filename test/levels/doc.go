// Package levels tests how plain and wrapped Go models rise to level 3 (design/upgrades.md#levels).
package levels
