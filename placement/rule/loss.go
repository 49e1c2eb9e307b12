package rule

import "fmt"

// Replication is how many replicas a rule's keys have, and should have. *pontoonpb.RuleTolerance implements it.
type Replication interface {
	GetReplicas() uint32
	GetFactor() uint32
}

// ReplicaLoss describes how a command lowers the replicas of some keys, or returns "". Only the factor drops if their
// ranges have not reached it yet, or keep surplus replicas for now.
func ReplicaLoss(from, to Replication) string {
	switch {
	case to.GetReplicas() < from.GetReplicas():
		return fmt.Sprintf("fewer replicas: %d now, %d afterwards", from.GetReplicas(), to.GetReplicas())
	case to.GetFactor() < from.GetFactor():
		return fmt.Sprintf("a lower replication factor: %d now, %d afterwards", from.GetFactor(), to.GetFactor())
	}
	return ""
}
