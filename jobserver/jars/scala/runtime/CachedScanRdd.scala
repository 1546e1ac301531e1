// In Spark's package, because the method that reads an RDD's cache can only be overridden there.
package org.apache.spark.rdd.jobserver

import org.apache.spark.{InterruptibleIterator, Partition, SparkContext, TaskContext}
import org.apache.spark.rdd.RDD
import scala.collection.AbstractIterator
import scala.reflect.ClassTag

/**
 * An RDD without parents whose cached elements are filtered by a loop of its own.
 *
 * The JVM inlines a call only if it has seen few classes there. In a driver that also runs SQL, the loop of Scala's
 * `Iterator.filter` has seen many, and scans at about half the speed that it has in a new application.
 */
abstract class CachedScanRdd[T: ClassTag](sc: SparkContext) extends RDD[T](sc, Nil) {
  private[spark] override def getOrCompute(partition: Partition, task: TaskContext): Iterator[T] =
    super.getOrCompute(partition, task) match {
      // for a cache hit, Spark returns a subclass that counts the records
      case hit: InterruptibleIterator[T @unchecked] if hit.getClass != classOf[InterruptibleIterator[_]] =>
        new Scan(hit)
      case computed => computed
    }
}

private final class Scan[T](cached: InterruptibleIterator[T]) extends AbstractIterator[T] {
  def hasNext: Boolean = cached.hasNext

  def next(): T = cached.next()

  override def filter(matches: T => Boolean): Iterator[T] = new Matches(cached.context, cached.delegate, matches)
}

/** Like Spark's own iterator, it stops when the task is killed, and counts the elements as input records. */
private final class Matches[T](task: TaskContext, elements: Iterator[T], matches: T => Boolean)
    extends AbstractIterator[T] {
  private[this] var head: T = _
  private[this] var found = false

  def hasNext: Boolean = {
    if (!found) found = findNext()
    found
  }

  def next(): T = {
    if (!hasNext) throw new NoSuchElementException("next on empty iterator")
    found = false
    head
  }

  private def findNext(): Boolean = {
    var read = 0L
    var matched = false
    while (!matched && elements.hasNext) {
      task.killTaskIfInterrupted()
      val element = elements.next()
      read += 1
      matched = matches(element)
      if (matched) head = element
    }
    task.taskMetrics().inputMetrics.incRecordsRead(read)
    matched
  }
}
