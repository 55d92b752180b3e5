// The messages of BatchCreateTasks. Concurrent pushes use them, because they cost a host a third less than JSON.

package wire

// BatchResult is the answer for one task: an id or a failure.
type BatchResult struct {
	ID      string
	Failure *Failure
}

// BatchTask encodes a task for [BatchRequest]. It fails for a field that we or protobuf cannot express.
func BatchTask(task map[string]any) ([]byte, error) {
	return message{}.object(2, task)
}

// BatchRequest encodes a BatchCreateTasksRequest.
func BatchRequest(queue string, tasks [][]byte) []byte {
	request := message{}.string(1, queue)
	for _, task := range tasks {
		request = append(request, task...)
	}
	return request
}

// ReadBatchResponse returns a result for each of count tasks.
func ReadBatchResponse(data []byte, count int) ([]BatchResult, error) {
	var d decoder
	ids := make([]string, 0, count)
	failures := map[uint64]*Failure{}
	for number, field := range d.fields(data) {
		switch number {
		case 1:
			ids = append(ids, string(field.bytes))
		case 2:
			failures[d.field(field.bytes, 1).uint] = d.failure(d.field(field.bytes, 2).bytes)
		}
	}
	if d.err != nil || len(ids) != count {
		return nil, ErrMalformed
	}

	results := make([]BatchResult, count)
	for index, id := range ids {
		results[index] = BatchResult{id, failures[uint64(index)]}
	}
	return results, nil
}
